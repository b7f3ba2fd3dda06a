"""Divides the tasks among more databases."""
