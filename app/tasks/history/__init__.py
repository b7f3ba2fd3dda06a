"""The earlier definitions of a task, and the way back to one."""
