"""Schedules in words: descriptions and warnings."""
