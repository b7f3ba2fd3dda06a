"""A target that only the workers of a new deploy have."""

from celery import shared_task

from drill import targets

call = shared_task(name="drill.added", bind=True)(targets.call_recorder)
