"""The page with all kinds of problems. It is read from the source, because importing that needs a configuration.

Each kind has a docstring of the form `CONDITION Fix: REMEDY`, which begins with `Outage:` if the kind is an outage.
"""

import ast
from itertools import pairwise

from manual import markdown

SOURCE = "the docstrings of `Kind` in app/tasks/system/problems.py and `ObstacleKind` in app/enums.py"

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
| `is_warning` | Present and `true` if the tasks can run, but a wait accepts an outdated run. |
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

ENUMS = (("app/tasks/system/problems.py", "Kind", OTHERS), ("app/enums.py", "ObstacleKind", OF_TASKS))
"""The file and the name of each enum, and the section for its kinds that are no outage."""

OUTAGE_PREFIX = "Outage: "


def page():
    rows = {heading: [] for heading in SECTIONS}
    failing = _failing_members()
    for path, name, heading in ENUMS:
        for member, kind, condition, fix in declared((markdown.ROOT / path).read_text("utf-8"), name):
            section = OUTAGES if condition.startswith(OUTAGE_PREFIX) else heading
            level = "problem" if f"{name}.{member}" in failing else "warning"
            rows[section].append([f"`{kind}`", condition.removeprefix(OUTAGE_PREFIX), fix, level])
    parts = []
    for heading, text in SECTIONS.items():
        table = markdown.table(["kind", "condition", "fix", "level"], rows[heading])
        parts += [f"## {heading}", text, table]
    return markdown.page(SOURCE, INTRODUCTION, *parts, EVENT)


def declared(source, name):
    """Yield the name, the value, the condition and the fix of each member of a module's enum."""
    [enum] = [node for node in ast.parse(source).body if isinstance(node, ast.ClassDef) and node.name == name]
    for member, following in pairwise([*enum.body, None]):
        if not isinstance(member, ast.Assign):
            continue
        kind = member.value.value
        docstring = following.value.value if isinstance(following, ast.Expr) else None
        text = markdown.described(docstring, f"The problem {kind}", f"Give it a docstring in the class {name}")
        condition, _, fix = text.replace("](docs/", "](../").partition(" Fix: ")
        fix = markdown.described(fix, f"The fix of {kind}", "End its docstring with `Fix: …`")
        yield member.targets[0].id, kind, condition, fix


def _failing_members():
    """Return the members for which `punctual doctor` exits with 1, such as `Kind.NO_BEAT`."""
    module = ast.parse((markdown.ROOT / "deploy/doctor/servers.py").read_text("utf-8"))
    values = {node.target.id: node.value for node in module.body if isinstance(node, ast.AnnAssign)}
    return {ast.unparse(key) for key in values["FAILING_KINDS"].keys}
