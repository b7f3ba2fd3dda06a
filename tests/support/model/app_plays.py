"""The steps of an app and of an operator. Each decision of the one meets each decision of the other."""

BOTH = (0, 1)
"""A one-time entry and a recurring one. Only the actions on all tasks reach the third entry."""

OF_APP = [
    ([("disable", BOTH)], [("enable", BOTH)]),
    ([("remove", BOTH)], [("roll_back", BOTH)]),
    ([("expire", BOTH)], [("renew", BOTH)]),
    ([("rename", BOTH)], [("renew", BOTH)]),
]
"""The steps that begin a decision, and those that end it."""

OF_OPERATOR = {
    "pause": ([("pause", BOTH, 0)], [("resume", BOTH)]),
    "timed pause": ([("pause", BOTH, 1)], [("wait",)]),
    "label": ([("pause_by_label",)], [("resume_by_label",)]),
    "maintenance": ([("start_maintenance",)], [("end_maintenance",)]),
    "undo": ([("delete", BOTH)], [("change_and_undo", BOTH)]),
    "no workers": ([("workers_down",), ("wait",)], [("recover",)]),
}


def choose(random, kinds):
    """Return steps in which each decision of the app overlaps with an operator's decision of one of these kinds."""
    steps = []
    for of_app in random.sample(OF_APP, len(OF_APP)):
        starts, ends = zip(of_app, OF_OPERATOR[random.choice(kinds)], strict=True)
        parts = random.sample(starts, 2) + random.sample(ends, 2)
        parts.insert(random.randint(1, 3), [("wait",)])
        for part in parts:
            steps += part
    return [*steps, ("wait",)]
