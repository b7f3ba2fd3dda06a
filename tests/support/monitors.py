"""Receives the events of workers, as Flower does."""

from contextlib import contextmanager
from threading import Event, Thread

from support.stores import poll


@contextmanager
def events(stack):
    """Yield a list of the events that workers send to Flower and other monitors."""
    seen = []
    with stack.app.connection() as connection:
        monitor = stack.app.events.Receiver(connection, handlers={"*": seen.append})
        consumes = Event()
        monitor.on_consume_ready = lambda *_, **__: consumes.set()
        thread = Thread(target=monitor.capture, daemon=True)
        thread.start()
        assert consumes.wait(60)  # earlier events would be lost
        stack.app.control.enable_events()
        poll(lambda: "Events of group {task} enabled" in stack.tail("worker", lines=100_000), within=30, every=0.2)
        yield seen
        monitor.should_stop = True
        thread.join(60)


def ended_targets(seen):
    """Return the targets whose messages have all ended. Their number varies, because runs may share a message."""
    names = {event["uuid"]: event["name"] for event in seen if event["type"] == "task-received"}
    ended = {event["uuid"] for event in seen if event["type"] in {"task-succeeded", "task-failed"}}
    return set(names.values()) - {name for message, name in names.items() if message not in ended}
