"""Turns the fields that clients send into the columns of a task."""
