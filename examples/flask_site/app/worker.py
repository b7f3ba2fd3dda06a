import os

from celery import Celery, Task

import punctual.celery
from app import create_app

flask_app = create_app()


class AppContextTask(Task):
    def __call__(self, *args, **kwargs):
        with flask_app.app_context():
            return self.run(*args, **kwargs)


celery = Celery(
    "reminders",
    broker=os.environ["PUNCTUAL_BROKER_URL"],
    task_cls=AppContextTask,
    include=["app.tasks"],
)
punctual.celery.connect(celery)
