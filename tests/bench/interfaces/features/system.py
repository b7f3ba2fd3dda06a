"""The forecast, the System page, settings, calendars, restricted keys, and the commands of operators."""

import time
from datetime import timedelta

from app import forecast
from bench import scale, shards
from bench.interfaces import meter, population
from bench.interfaces.bench import Bench, unique
from bench.interfaces.rows import BATCH, LINEAR, SUMMARY, Cost

IDLE_SECONDS = scale.seconds(20)


def pages(bench: Bench) -> None:
    bench.cli("start-up (--version)", "--version")
    bench.cli("start-up (--help)", "--help")
    forecasts(bench)
    bench.page("forecast of a label", "/forecast?label=team:crm", expect=SUMMARY)
    bench.rest_and_page("system", "/cluster")
    bench.cli("system", "system")
    bench.rest("/metrics", f"{bench.server.url}/metrics", warms_up=False)  # a second request would be cached
    bench.rest("/readyz", f"{bench.server.url}/readyz")
    bench.rest("targets", "/targets")
    bench.rest_and_page("audit list", "/audit")
    bench.cli("audit list", "audit", "list")
    bench.cli("audit verify", "audit", "verify", expect=LINEAR)
    for name in ("notifications", "limits", "keys"):
        bench.rest_and_page(name, f"/{name}")
    bench.measure("idle for 20 s", "server", lambda: time.sleep(IDLE_SECONDS), expect=BATCH, is_whole_server=True)


def forecasts(bench: Bench) -> None:
    """Compute the forecast in this process, because a beat does so at a time of its own. Then read it."""
    with shards.using(bench.server.database_urls):
        bench.measure("compute the forecast", "beat", forecast.store, expect=LINEAR, is_needed=True)
    bench.rest_and_page("forecast", "/forecast")
    bench.cli("forecast", "forecast")


def calendars(bench: Bench) -> None:
    today = population.STARTED_AT.date()
    bench.rest_and_page("calendars", "/calendars")
    bench.rest_and_page("one calendar", "/calendars/office")
    wednesday = today + timedelta(days=2 - today.weekday(), weeks=3 + bench.size % 47)
    changed = {"holidays": "DE-BY", "closed": [str(wednesday)]}
    bench.rest("change a calendar", "/calendars/office", changed, "PUT", expect=LINEAR)
    lines = ["BEGIN:VCALENDAR", "VERSION:2.0"]
    for number in range(500):
        start = f"DTSTART;VALUE=DATE:{today + timedelta(days=3 * number):%Y%m%d}"
        lines += ["BEGIN:VEVENT", f"UID:{number}", start, f"SUMMARY:Closed {number}", "END:VEVENT"]
    text = "\r\n".join([*lines, "END:VCALENDAR", ""])
    bench.rest("read 500 days of an .ics", "/schedules/days", {"text": text}, warms_up=True)
    file = bench.file("days.ics", text)
    bench.cli("read 500 days of an .ics", "calendars", "set", unique("days"), "--closed-file", file)


def restricted(bench: Bench) -> None:
    """Use the key of one of the ten teams."""
    key = bench.server.send("POST", "/keys", {"name": unique("key"), "role": "editor", "labels": {"team": "crm"}})
    bench.api, bench.browser = bench.server.sign_in(key["key"])
    bench.prefix = "team key: "
    bench.page("overview", "/?period=24h", expect=SUMMARY)
    bench.page("overview, 7 days", "/?period=7d", expect=SUMMARY)
    bench.rest("statistics", "/stats", expect=SUMMARY)
    bench.rest_and_page("tasks", "/tasks")
    bench.rest_and_page("runs", "/runs")
    bench.rest_and_page("failed runs", "/runs?state=failed")
    bench.rest_and_page("forecast", "/forecast", expect=SUMMARY)
    bench.rest_and_page("incidents", "/incidents")


def operating(bench: Bench) -> None:
    data = ("--data", bench.server.data)
    bench.cli("doctor", "doctor", *data, codes=(0, 1), expect=BATCH, is_whole_server=True)
    bench.cli("config show", "config", "show", *data)
    bench.cli("reload --check", "reload", "--check", *data, codes=(0, 1), expect=BATCH, is_whole_server=True)
    bench.cli("reload", "reload", "--yes", *data, expect=BATCH, is_whole_server=True)


def restart(bench: Bench) -> None:
    """Back up, restore and start the server. These rows count no statements, and the first two only the command."""
    server = bench.server
    data, backups = ("--data", server.data), server.files / unique("backups")
    bench.cli("backup", "backup", backups, *data, expect=LINEAR, is_needed=True)
    server.stop()
    if bench.is_selected("restore", "CLI"):
        cost = meter.measure_client(lambda: bench.run_command("restore", *backups.glob("*.dump"), "--force", *data))
        bench.record("restore", "CLI", cost, expect=LINEAR)
    started = time.monotonic()
    server.start()
    if bench.is_selected("server start", "CLI"):
        cost = Cost(web=meter.since_start(server), elapsed=time.monotonic() - started)
        bench.record("server start", "CLI", cost, expect=BATCH, is_whole_server=True)
