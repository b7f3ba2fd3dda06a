"""An outage of all workers while the beats live, judged at the receiver."""

from datetime import timedelta

from support import receivers
from support.stack import parse
from support.stores import poll

SLOTS = 5


def test_after_an_outage_of_workers_kept_slots_arrive_in_order_and_expired_ones_never(stack, task_of):
    def calling(path, **fields):
        kwargs = {"method": "POST", "url": receiver.url + path, "body": "x"}
        return task_of(target="http.request", kwargs=kwargs, **fields)

    def received(path):
        return [parse(headers["Punctual-Scheduled-For"]) for called, headers, _ in receiver.posts if called == path]

    with receivers.sink() as receiver:
        stack.stop("worker")
        kept = calling("/kept", schedule={"type": "interval", "every": 1}, catchup={"policy": "all"}, max_runs=SLOTS)
        expiring = calling("/expiring", schedule={"type": "now"}, expires=2)
        patient = calling("/patient", schedule={"type": "now"}, expires=3600)
        poll(lambda: len(stack.runs(kept)) >= SLOTS, within=60)
        [expired] = stack.ended(expiring, within=60)
        stack.start("worker")
        runs = stack.ended(kept, SLOTS, within=120)
        stack.ended(patient, within=60)
    first = parse(runs[0]["scheduled_for"])
    assert received("/kept") == [first + timedelta(seconds=number) for number in range(SLOTS)]
    assert (len(received("/patient")), received("/expiring")) == (1, [])
    assert (expired["state"], expired["reason"]) == ("skipped", "expired")
    query = {"task_id": expiring["id"]}
    poll(lambda: "missed" in {each["kind"] for each in stack.api.get("/incidents", params=query).json()["items"]})
