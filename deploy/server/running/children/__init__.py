"""Starts and stops the web, beat and worker processes."""
