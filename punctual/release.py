"""The release that this code announces to other processes."""

CURRENT = (0, 10)
"""The first two numbers of its version."""
