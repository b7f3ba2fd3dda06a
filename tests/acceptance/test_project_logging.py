"""The log configuration that a task module makes at its import."""

from support.jobs import ended
from support.stack_runs import with_modules
from support.stores import ON_ONE_BROKER, poll

from punctual.execution.log_copy import LEFT_OUT

pytestmark = ON_ONE_BROKER


def test_a_root_handler_masks_the_output_although_the_worker_replaces_it(stack):
    stack.start_worker(**with_modules("masked_logs"))
    poll(lambda: "masked.plain" in stack.api.get("/targets").text, within=30)
    for target in ("masked.plain", "masked.threaded"):
        run = ended(stack, stack.create(target=target, schedule={"type": "now"}))
        assert stack.api.get(f"/runs/{run['id']}/output").text == "password *** ***\ncard declined\n"
        assert stack.api.get(f"/runs/{run['id']}").json()["remarks"] == [LEFT_OUT.strip()]
