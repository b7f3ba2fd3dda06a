"""The thread that sends an app's calls reads the right queues, whenever they change."""

import itertools
from uuid import uuid4

from celery import Celery
from support.stores import poll

from punctual.celery.shared import sending
from punctual.celery.shared.caller import Caller


def test_a_queue_that_becomes_known_while_the_caller_connects_is_read():
    name = uuid4().hex
    answers = itertools.chain([[]], itertools.repeat([name]))
    with Celery(broker="memory://", set_as_current=False) as app, app.connection_for_write() as connection:
        requests = connection.SimpleQueue(name + sending.SUFFIX)
        requests.put({})
        assert requests.qsize() == 1
        caller = Caller(app, "beat", lambda: next(answers))
        caller.start()
        try:
            poll(lambda: requests.qsize() == 0, within=5)
        finally:
            caller.stopping.set()
            caller.join()
