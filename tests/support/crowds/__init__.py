"""Gives each chore many due items at once, and counts the work of its transactions."""
