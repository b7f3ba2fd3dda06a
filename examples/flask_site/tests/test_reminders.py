import pytest

import punctual.testing
from app import create_app, tasks
from app.models import db


@pytest.fixture
def client():
    app = create_app(TESTING=True, SECRET_KEY="test", SQLALCHEMY_DATABASE_URI="sqlite://")
    with app.app_context():
        db.create_all()
        yield app.test_client()


def test_a_repeated_run_notifies_once(client):
    with punctual.testing.recording() as recorded:
        client.post("/reminders", json={"text": "Tea", "seconds": 180})
    [task] = recorded.tasks(target=tasks.send.name)
    tasks.send(*task["args"])
    tasks.send(*task["args"])
    assert client.get("/notifications").json == ["Tea"]


def test_a_cancelled_reminder_is_not_sent(client):
    with punctual.testing.recording() as recorded:
        reminder_id = client.post(
            "/reminders", json={"text": "Tea", "seconds": 180}
        ).json["id"]
        client.delete(f"/reminders/{reminder_id}")
    assert list(recorded.tasks()) == []
    tasks.send(reminder_id)
    assert client.get("/notifications").json == []
