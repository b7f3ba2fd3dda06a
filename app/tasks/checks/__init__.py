"""Errors and warnings about a task that its schema alone cannot find."""
