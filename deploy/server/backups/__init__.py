"""Dumps and restores databases."""
