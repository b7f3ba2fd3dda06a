"""The wording of notices about incidents that open, stay open or close. Pure."""

from collections import Counter
from collections.abc import Callable, Sequence
from datetime import timedelta
from itertools import groupby

from app import redaction
from app.enums import IncidentSubject, is_system_problem
from app.notifications import notice_parts
from app.notifications.markup import Paragraph, single_line
from app.notifications.notice_parts import MAX_CAUSE, Notice, Wording, local_time, page_links, short_name, short_names
from punctual.text import wording

SUBJECTS = {
    "failed": "failed",
    "late": "is late",
    "slow": "is slow",
    "missed": "missed {runs}",
    "paused": "is paused",
    "system": "has a problem",
}
"""The text after the name of a task in a subject, by kind of incident."""

GROUP_SUBJECTS = {"failed": "failed", "late": "are late", "missed": "missed runs", "paused": "are paused"}
"""The text after the number of tasks whose incidents have the same cause, by kind of incident."""

REMINDER_SUBJECTS = {
    "failed": "still fails",
    "late": "is still late",
    "slow": "is still slow",
    "missed": "still misses runs",
    "paused": "is still paused",
    "system": "still has a problem",
}
"""The text after the name of a task in the subject of a reminder, by kind of incident."""

OPENED_TEXTS = {
    "failed": "a run failed and no attempt is left",
    "late": "a run did not start within 10 s of its scheduled time",
    "slow": "a run has not ended in time, and continues",
    "missed": "scheduled times passed without a run",
    "paused": "Punctual paused the task; resume it when the cause is fixed",
    "system": "Punctual found a problem",
}
"""The text after the name of a task in the body of a mail, for an open incident of each kind."""
CLOSED_TEXTS = {
    "failed": "a run succeeded again",
    "late": "runs start on time again, or no run is waiting",
    "slow": "no run takes too long now",
    "missed": "runs are no longer missed",
    "paused": "the task was resumed",
    "system": "the problem has ended",
}
"""The text after the name of a task in the body of a mail, for a closed incident of each kind."""


def opened(notice: Notice, site_url: str) -> Wording:
    return _still_open(notice, site_url, _news(notice))


def reminder(notice: Notice, site_url: str) -> Wording:
    first = notice["incidents"][0]
    news = _news(notice) if notice["total"] > 1 else f"{short_name(first)} {REMINDER_SUBJECTS[_kind(first)]}"
    return _still_open(notice, site_url, f"Reminder: {news}")


def closed(notice: Notice, site_url: str) -> Wording:
    first = notice["incidents"][0]
    if notice["total"] == 1:
        headline, link = f"{short_name(first)} {_ending(first)}", notice_parts.task_url(first, site_url)
    else:
        headline, link = _totals(notice, " ended", " recovered"), f"{site_url}/incidents"
    versions = _versions(notice, site_url, _about_closed)
    return notice_parts.listing(
        notice, headline, link, versions, footer(site_url, "You were notified when this began.")
    )


def footer(site_url: str, last_line: str) -> list[str]:
    return [f"All open incidents: {site_url}/", last_line] if site_url else [last_line]


def _still_open(notice: Notice, site_url: str, headline: str) -> Wording:
    pages = page_links(notice["incidents"][0], site_url) if notice["total"] == 1 else {}
    link = next(iter(pages.values()), f"{site_url}/incidents")
    last_lines = footer(site_url, "You will be notified again when this is over.")
    return notice_parts.listing(notice, headline, link, _versions(notice, site_url, _about_open), last_lines)


def _versions(notice: Notice, site_url: str, about: Callable[[list[Notice], str], Paragraph]) -> list[list[Paragraph]]:
    """Return a paragraph for each cause and a count of all other incidents, then the same with ever fewer causes."""
    paragraphs, versions, others = [], [], notice["total"]
    for _, same_cause in groupby(notice["incidents"], lambda each: (each["kind"], each["cause"] or each["id"])):
        group = list(same_cause)
        paragraphs.append(about(group, site_url))
        others -= group[0]["same_cause"]
        versions.append(paragraphs + notice_parts.and_more(others, _link_to_all(site_url)))
    return versions[::-1]


def _link_to_all(site_url: str) -> dict[str, str]:
    return {"all": f"{site_url}/incidents"} if site_url else {}


def _news(notice: Notice) -> str:
    first = notice["incidents"][0]
    if first["cause"] and first["same_cause"] == notice["total"] > 1:
        return _summary_of_cause(first)
    if notice["total"] == 1:
        return f"{short_name(first)} {_summary(first)}"
    kinds = Counter[str](notice["kinds"]) - Counter(paused=notice.get("system_problems", 0))
    by_count = sorted(kinds.items(), key=lambda pair: (-pair[1], pair[0]))
    return _totals(notice, "", ": " + ", ".join(f"{count:,} {kind}" for kind, count in by_count))


def _totals(notice: Notice, after_problems: str, after_tasks: str) -> str:
    parts = []
    if system_problems := notice.get("system_problems", 0):  # each has its own `task_id`, and the kind `paused`
        parts.append(f"{wording.count(system_problems, 'problem')} of Punctual{after_problems}")
    if tasks := notice["tasks"] - system_problems:
        parts.append(wording.count(tasks, "task") + after_tasks)
    return ", and ".join(parts)


def _ending(incident: Notice) -> str:
    if _kind(incident) == "slow":
        return "is no longer slow"  # the slow run may have failed
    return "succeeded, but still has its old arguments" if incident.get("has_old_arguments") else "recovered"


def _kind(incident: Notice) -> str:
    """Return the key of an incident's texts."""
    subject = incident["subject"]
    if is_system_problem(subject):
        return "system"
    if subject == IncidentSubject.SLOW_RUN:
        return "slow"
    return str(incident["kind"])


def _summary(incident: Notice) -> str:
    runs = "a run" if incident["occurrences"] == 1 else f"{incident['occurrences']:,} runs"
    again = " again" if incident["reopened"] else ""
    return SUBJECTS[_kind(incident)].format(runs=runs) + again


def _summary_of_cause(incident: Notice) -> str:
    return f"{wording.count(incident['same_cause'], 'task')} {GROUP_SUBJECTS[incident['kind']]}: {_cause(incident)}"


def _cause(incident: Notice) -> str:
    return single_line(incident["cause"] or "")


def _about_open(group: Sequence[Notice], site_url: str) -> Paragraph:
    first = group[0]
    if first["same_cause"] == 1:
        return _about_incident(first, site_url)
    links = page_links(first, site_url)
    links.pop("task", None)
    facts = {"since": local_time(first, "opened_at"), "tasks": short_names(group, first["same_cause"])}
    return Paragraph(_summary_of_cause(first), facts, links, _descriptions(group))


def _about_incident(incident: Notice, site_url: str) -> Paragraph:
    facts = {"since": local_time(incident, "opened_at")}
    if incident["scheduled_for"] and _kind(incident) != "slow":  # it may be the slot of an earlier, late run
        facts["scheduled for"] = local_time(incident, "scheduled_for")
    if incident["occurrences"] > 1:
        facts["times"] = f"{incident['occurrences']:,}"
    if incident.get("slow_after"):
        facts["why"] = f"A run takes longer than {timedelta(seconds=incident['slow_after'])}."
    elif _kind(incident) == "slow":  # the task no longer has its limit
        facts["why"] = "A run takes too long."
    elif incident["why"]:
        why = redaction.mask_text(incident["why"])
        is_error = incident["kind"] == "failed"  # other notes end with their remedy
        facts["why"] = single_line(why) if is_error else single_line(why, MAX_CAUSE)
    elif incident["cause"]:
        facts["why"] = _cause(incident)
    if incident.get("where"):  # a beat of the previous release may have composed it
        facts["where"] = single_line(incident["where"])
    event = OPENED_TEXTS[_kind(incident)]
    if incident["subject"] == IncidentSubject.FAILED_CALL:
        event = "a run has sent a Celery call that failed"
        facts["note"] = "If this exception is expected, list it in the `throws` option of the called Celery task."
    heading = f"{single_line(incident['task_name'])}: {event}"
    return Paragraph(heading, facts, page_links(incident, site_url), _descriptions([incident]))


def _descriptions(group: Sequence[Notice]) -> list[str]:
    """Return the different descriptions of these tasks, with the names of the tasks unless all have the same one."""
    names: dict[str, list[str]] = {}
    for incident in group:
        description = incident["description"]
        is_shown = _kind(incident) != "system"
        line = single_line(description, len(description)) if is_shown else ""
        names.setdefault(line, []).append(short_name(incident))
    if len(names) == 1:
        return [line for line in names if line]
    return [f"{', '.join(tasks)}: {line}" for line, tasks in names.items() if line]


def _about_closed(group: Sequence[Notice], site_url: str) -> Paragraph:
    first, count = group[0], group[0]["same_cause"]
    facts = _past_facts(first) | _old_arguments(group) | _waits_to_retry(group)
    if count > 1:
        facts = {"tasks": short_names(group, count), **facts}
        return Paragraph(f"{wording.count(count, 'task')} recovered", facts, _link_to_all(site_url))
    links = page_links(first, site_url)
    links.pop("run", None)  # that is the run that failed
    if site_url and (waits := first.get("timed_out_waits")):
        links["wait"] = f"{site_url}/runs/{waits[-1]['run_id']}"
    return Paragraph(f"{single_line(first['task_name'])}: {CLOSED_TEXTS[_kind(first)]}", facts, links)


def _old_arguments(group: Sequence[Notice]) -> dict[str, str]:
    names = [short_name(each) for each in group if each.get("has_old_arguments")]
    if not names:
        return {}
    advice = "The next run gets the old ones, unless you save the new ones on the task's page"
    return {"note": f"{', '.join(names)} succeeded with other arguments. {advice}"}


def _waits_to_retry(group: Sequence[Notice]) -> dict[str, str]:
    advice = {}
    for incident in group:
        for wait in incident.get("timed_out_waits", ()):
            slot = local_time(wait | {"timezone": incident["timezone"]}, "scheduled_for")
            advice[wait["run_id"]] = (
                f"The wait {short_name(wait)} has timed out for {slot}."
                f" To start its downstream tasks: punctual runs retry {wait['run_id']}"
            )
    return {"next": " ".join(advice.values())} if advice else {}


def _past_facts(incident: Notice) -> dict[str, str]:
    was = incident["why"] if _kind(incident) == "system" else incident["cause"]
    facts = {"was": single_line(redaction.mask_text(was))} if was else {}
    facts["from"] = local_time(incident, "opened_at")
    if incident["closed_at"]:  # an incident that has reopened ends only its earlier alert
        facts["until"] = local_time(incident, "closed_at")
    return facts
