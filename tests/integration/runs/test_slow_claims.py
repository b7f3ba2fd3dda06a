"""The pause of a limit counts from the real start of its runs, however long their claim takes."""

from dataclasses import replace
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import event, text, update
from support.firing import fire
from support.run_rows import do, put

from app import db
from app.dispatch import outbox, publishing
from app.models import Limit, Run
from app.runs import admission, attempts
from app.runs.apps import app_claims
from app.runs.slow_claims import count_starts
from punctual.celery.shared import claims

pytestmark = pytest.mark.usefixtures("database")

TRIGGERS = {
    "statement": "TRIGGER slow BEFORE UPDATE ON runs",
    "commit": "CONSTRAINT TRIGGER slow AFTER UPDATE ON runs INITIALLY DEFERRED",
}


def execute(statement):
    do(lambda session: session.execute(statement))


@pytest.fixture(params=TRIGGERS)
def slow_claims(request, database):
    """Delay a part of each claim, and note the end of each delay."""
    execute(
        text(f"""
            CREATE SCHEMA slow;
            CREATE TABLE slow.ends (at timestamptz);
            CREATE FUNCTION slow.wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                PERFORM pg_sleep(0.1);
                INSERT INTO slow.ends VALUES (clock_timestamp());
                RETURN NEW;
            END $$;
            CREATE {TRIGGERS[request.param]} FOR EACH ROW WHEN (OLD.state <> 'running' AND NEW.state = 'running')
                EXECUTE FUNCTION slow.wait()
        """)
    )
    yield
    execute(text("DROP SCHEMA slow CASCADE"))


def claim_as_worker(references):
    attempts.claim([reference.key for reference in references], "one@host", uuid4())


def claim_as_app(references):
    wanted = [app_claims.AppClaim(claims.make_id(0, 0, 0), reference, "till.sell") for reference in references]
    app_claims.decide(wanted, "celery@till")


@pytest.mark.parametrize(("target", "claim"), [("debug.echo", claim_as_worker), ("till.sell", claim_as_app)])
@pytest.mark.real_clock
def test_a_slow_claim_does_not_use_up_the_pause(create, postbox, configure, slow_claims, target, claim):
    configure(PUNCTUAL_EXTERNAL_TARGETS="till.*@till")
    put(concurrency=2)
    fire(postbox.publish, [create(target=target, schedule={"type": "now"}, limit="crm").id for _ in range(2)])
    messages, _ = do(outbox.reserve_limited, ["crm"])
    put(per_second=2)
    # the runs become late only during their claim
    sent_at = do(db.now) - admission.START_DELAY + timedelta(seconds=0.15)
    execute(update(Run).values(published_at=sent_at))

    claim([replace(message.reference, sent_at=sent_at) for message in messages])

    with db.transaction() as session:
        pause = session.scalar(text("SELECT next_at - (SELECT max(at) FROM slow.ends) FROM limits"))
    assert pause >= timedelta(seconds=1)


@pytest.mark.usefixtures("frozen_clock")
def test_a_slow_claim_counts_the_runs_that_the_broker_has_refused(create, postbox):
    put(concurrency=2)
    fire(postbox.publish, [create(schedule={"type": "now"}, limit="crm").id for _ in range(2)])
    messages, _ = do(outbox.reserve_limited, ["crm"])
    publishing.send_queued(lambda _: [], messages)
    put(per_second=2)
    execute(update(Run).values(fired_at=Run.fired_at - timedelta(seconds=2)))

    count_starts(["crm"], do(db.now), seconds=1)

    assert do(lambda session: session.get(Limit, "crm").next_at) == do(db.now) + timedelta(seconds=1)


def test_a_beat_keeps_a_pause_that_a_claim_sets_while_the_beat_chooses_runs(frozen_clock, create, postbox):
    put(per_second=2)
    fire(postbox.publish, [create(schedule={"type": "now"}, limit="crm").id])
    execute(update(Limit).values(next_at=do(db.now)))
    later = do(db.now) + timedelta(seconds=1)

    def pause_first(_connection, _cursor, statement, *_):
        if "UPDATE limits" in statement:
            execute(update(Limit).values(next_at=later))

    with db.transaction() as session:
        event.listen(session.connection(), "before_cursor_execute", pause_first)
        admission.choose_runs(session, ["crm"])
        assert session.get(Limit, "crm").next_at == later
