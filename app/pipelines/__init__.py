"""Pipelines: the tasks that `upstream.wait` names, their runs that count, and the grid of tasks by period."""
