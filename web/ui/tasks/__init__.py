"""The pages of tasks: their list, each task, its form and its actions."""
