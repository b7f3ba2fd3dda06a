"""Sources: the schedules of Celery apps, which `punctual.celery.Scheduler` keeps copying to tasks."""
