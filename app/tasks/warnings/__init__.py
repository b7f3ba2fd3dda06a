"""Warnings about a task that is valid, but probably a mistake."""
