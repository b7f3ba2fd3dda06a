"""The page with all kinds of problems."""

import re

from app.enums import ObstacleKind
from app.problems import kinds
from manual import markdown

SOURCE = "the table in app/problems/kinds.py"

INTRODUCTION = """
# Problem kinds

The System page, `punctual system` and `punctual doctor` list the same problems, each with its fix. To search by
symptom, see [Troubleshooting](../guides/troubleshooting.md). In `GET /cluster`, the problems are in `obstacles`:

```json
{
  "kind": "no_worker",
  "message": "Queue reports has no worker.",
  "remedy": "Start Punctual on its machine, add the queue to PUNCTUAL_SERVER_QUEUES, or move its tasks.",
  "tasks": 3
}
```

In scripts, match on `kind`, because a release may reword the texts. `punctual doctor` exits with 1 at the level
*problem*, but not at *warning*. Problems do not change the exit code of `punctual system`.
"""

EVENT = """
## The `obstacle.found` event

If a task [cannot run](../guides/troubleshooting.md#notifications-about-tasks-that-cannot-run), its webhook receives an
event with these fields in `data`:

| field | meaning |
| --- | --- |
| `causes` | The number of causes. |
| `obstacles` | The first 20 causes, each with `kind`, `message`, `remedy`, `since`, `tasks` and `examples`. |
| `obstacles[].examples` | Up to three tasks, each with `task_id` and `task_name`. |
"""

OUTAGES = "Outages"
OTHERS = "Other system problems"
OF_TASKS = "Why a task cannot run"

SECTIONS = {
    OUTAGES: "An outage stops all tasks, or all tasks of one queue.",
    OTHERS: "These problems are not outages, but they can delay or stop some runs.",
    OF_TASKS: """
A task that [shows "Cannot run"](../guides/troubleshooting.md#a-task-shows-cannot-run) has one of these kinds, or
`no_worker`, in `health.obstacles`. The system's list has up to 100 of these causes, each with the number of affected
tasks in `tasks`. The three `predecessor_…` kinds pass down a chain along `on: succeeded`.
""",
}


def page():
    rows = {heading: [] for heading in SECTIONS}
    for problem in kinds.ALL:
        section = OF_TASKS if problem.kind in set(ObstacleKind) else OTHERS
        rows[OUTAGES if problem.is_outage else section].append(row(problem))
    parts = []
    for heading, text in SECTIONS.items():
        table = markdown.table(["kind", "condition", "fix", "level"], rows[heading])
        parts += [f"## {heading}", text, table]
    return markdown.page(SOURCE, INTRODUCTION, *parts, EVENT)


def row(problem):
    """A link in a condition names a guide without its folder and suffix."""
    condition = re.sub(r"\]\(([\w-]+)#", r"](../guides/\1.md#", problem.condition)
    fix = re.sub(r"\{(\w+)\}", lambda match: match[1].upper(), problem.remedy)
    return [f"`{problem.kind}`", condition, fix, "problem" if problem.fails else "warning"]
