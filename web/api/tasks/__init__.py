"""The routes of tasks and their schedules."""
