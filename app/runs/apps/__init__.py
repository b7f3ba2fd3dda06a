"""Runs that the workers of other Celery apps execute."""
