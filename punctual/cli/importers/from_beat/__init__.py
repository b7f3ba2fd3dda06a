"""Importers for Celery beat, RedBeat and django-celery-beat."""
