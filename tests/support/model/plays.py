"""The tasks and steps among which Hypothesis chooses."""

from datetime import timedelta

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from support.model.game import QUEUES

EPISODES = 5

NUMBER = st.integers(0, 4)
SLOTS = st.integers(1, 3)
HOURS = st.sampled_from([(9,), (15,), (9, 15)])
ON_CLOSED = st.sampled_from(["next", "previous", "skip", None])
OVERLAP = st.sampled_from(["skip", "queue", "allow"])
CATCHUP = st.sampled_from(["all", "latest", "none"])
SINCE = st.sampled_from(["last", "now"])
DAYS = st.integers(-1, 2)


def _tasks(**fields):
    common = {
        "shard": st.integers(0, 1),
        "queue": st.sampled_from(QUEUES),
        "overlap": OVERLAP,
        "catchup": CATCHUP,
        "expires": st.sampled_from([None, None, timedelta(hours=4)]),
        "fails": st.sampled_from([False, False, False, True]),
    }
    return st.fixed_dictionaries(common | fields)


_MAX_RUNS = st.sampled_from([None, None, None, 2])
_ENDLESS = _tasks(hours=HOURS, on_closed=ON_CLOSED)
_ENDING = _tasks(hours=HOURS, on_closed=ON_CLOSED, ends_at=st.integers(3, 5), max_runs=_MAX_RUNS)
_ONCE = _tasks(at=st.integers(0, 2))
_FOLLOWER = _tasks(
    after=NUMBER, on=st.sampled_from(["succeeded", "ended", "ended", "succeeded", "failed"]), max_runs=_MAX_RUNS
)

TASKS = st.tuples(_ENDLESS, _FOLLOWER, _ENDING | _ONCE, _FOLLOWER, _FOLLOWER | _ENDLESS)


@st.composite
def _single(draw, number):
    steps = [
        ("wait", draw(SLOTS)),
        ("wait", 1),
        ("skip", number, draw(st.integers(0, 2))),
        ("unskip", number),
        ("toggle_day", draw(DAYS)),
        ("change_schedule", number, draw(HOURS), draw(ON_CLOSED)),
        ("change", number, "fails", draw(st.booleans())),
        ("change", number, "catchup", draw(CATCHUP)),
        ("change", number, "overlap", draw(OVERLAP)),
        ("undo", number),
        ("retry", number),
        ("pause", number, draw(st.integers(0, 3))),
        ("resume", number, draw(SINCE)),
    ]
    return [draw(st.sampled_from(steps))]


@st.composite
def _episode(draw, number, depth):
    """Return steps that begin something, others, and the step that ends it. Independent steps would rarely meet."""
    wait, days = ("wait", draw(SLOTS)), draw(DAYS)
    episodes = [
        [("pause", number, 0), wait, ("resume", number, "last")],
        [("pause", number, 0), wait, ("resume", number, "now")],
        [("start_maintenance", draw(SINCE)), wait, ("end_maintenance",)],
        [("outage", draw(SLOTS)), ("recover",)],
        [("workers_down", draw(st.sampled_from(QUEUES)), draw(SLOTS)), ("recover",)],
        [("toggle_day", days), ("toggle_day", days)],
        [("toggle_day", days), ("wait", 2), ("toggle_day", days - 1)],
        [("skip", number, draw(st.integers(0, 2))), ("toggle_day", days), wait],
        [("delete", number), ("wait", draw(st.integers(0, 2))), ("restore", number)],
        [("change_schedule", number, draw(HOURS), draw(ON_CLOSED)), ("undo", number)],
    ]
    *steps, last = draw(st.sampled_from(episodes))
    for _ in range(draw(st.integers(0, 2))):
        other = draw(st.sampled_from([number, draw(NUMBER)]))
        is_nested = depth and draw(st.booleans())
        steps += draw(_episode(other, depth - 1) if is_nested else _single(other))
    return [*steps, last]


@st.composite
def _steps(draw):
    favourite = draw(NUMBER)
    steps = []
    for _ in range(EPISODES):
        steps += draw(_episode(draw(st.sampled_from([favourite, draw(NUMBER)])), depth=1))
    return [*steps, ("wait", 1)]


SPACING = 12
"""Of so many examples, one is played. Hypothesis begins with tiny ones, and then makes several variants of each."""


def choose(count, is_seeded):
    """Return games: each has its tasks and steps. They are not shrunk, because that would take hours."""
    games = []

    @settings(
        max_examples=(count + 2) * SPACING,
        derandomize=is_seeded,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(TASKS, _steps())
    def collect(tasks, steps):
        games.append((tasks, steps))

    collect()
    return games[::-SPACING][:count]
