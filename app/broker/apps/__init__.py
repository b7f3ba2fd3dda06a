"""The queues and messages of other Celery apps."""
