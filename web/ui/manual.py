"""The manual of this release as pages, so that reading it needs neither the internet nor a build."""

import re
import textwrap
from functools import cache
from pathlib import Path

import flask
import markdown
from markupsafe import Markup

from web.ui.rendering import blp, page

DOCS = Path(__file__).parents[2] / "docs"

MOVED_PAGES = {
    "explanation/performance.md": "explanation/reliability.md",
    "guides/app-package.md": "guides/targets.md#if-your-package-is-named-app",
    "guides/app-schedules.md": "guides/from-celery-beat.md",
    "guides/beat-differences.md": "guides/from-celery-beat.md#differences-from-celery-beat",
    "guides/celery-messages.md": "reference/celery-messages.md",
    "guides/forecast.md": "guides/operating/scaling.md#forecast-late-runs",
    "guides/obstacles.md": "guides/troubleshooting.md#a-task-shows-cannot-run",
    "guides/operating/embedded-databases.md": "guides/operating/small-server.md",
    "guides/operating/operations.md": "guides/operating/high-availability.md",
    "guides/operating/retention.md": "guides/operating/backup.md#data-retention-how-long-run-history-is-kept",
    "guides/operating/sign-in-providers.md": "guides/operating/sign-in.md#identity-providers",
    "guides/operating/systemd.md": "guides/operating/high-availability.md#set-up-multiple-machines-with-systemd",
    "guides/queues.md": "guides/backlogs.md",
    "guides/undo.md": "guides/pause-and-cancel.md#undo-a-change",
    "reference/access.md": "guides/operating/security.md",
    "reference/celery-import.md": "reference/app-schedules.md#import-a-schedule",
    "reference/command-line.md": "guides/cli.md",
    "reference/concurrency.md": "guides/backlogs.md",
    "reference/followers.md": "guides/chains.md",
    "reference/notifications.md": "guides/notifications.md",
    "reference/policies.md": "guides/tasks.md",
    "reference/reloads.md": "guides/operating/deploy.md#deploy-on-a-single-server",
    "reference/service.md": "guides/operating/small-server.md",
    "reference/shards.md": "guides/operating/shards.md",
    "reference/task-files.md": "guides/task-files.md",
}
"""The old path of each moved or merged page, and where its content is. Users have bookmarked these paths."""

_NESTED_FENCE = re.compile(r"^( +)```\w*\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


@blp.get("/manual/<path:file>")
def show_manual(file: str) -> flask.Response:
    """Show a page or a picture. The addresses are those of the files, so that their relative links work."""
    if file in MOVED_PAGES:
        moved_to, _, anchor = MOVED_PAGES[file].partition("#")
        address = flask.url_for(".show_manual", file=moved_to, _anchor=anchor or None)
        return flask.make_response(flask.redirect(address, 301))
    path = _files().get(file)
    if path is None:
        flask.abort(404)
    if path.suffix != ".md":
        return flask.send_file(path, max_age=0)
    title, text = _render(path)
    return page("manual", title=title, text=text)


@cache
def _files() -> dict[str, Path]:
    return {path.relative_to(DOCS).as_posix(): path for path in DOCS.rglob("*") if path.suffix in {".md", ".png"}}


@cache
def _render(path: Path) -> tuple[Markup, Markup]:
    """Return the title and the content of a page."""
    converter = markdown.Markdown(
        extensions=["fenced_code", "meta", "sane_lists", "tables", "toc"],
        extension_configs={"tables": {"use_align_attribute": True}},  # the pages permit no inline styles
    )
    source = _NESTED_FENCE.sub(_as_indented_block, path.read_text(encoding="utf-8"))
    html = converter.convert(source)
    html = re.sub("<(pre|table)>", r'<\1 tabindex="0">', html)  # so that the keyboard can scroll them
    return Markup(converter.toc_tokens[0]["name"]), Markup(html)  # noqa: S704 - the files are a part of the release


def _as_indented_block(fence: re.Match[str]) -> str:
    """Rewrite a block of code in a list, because Python-Markdown finds fences only at the start of a line."""
    return "\n" + textwrap.indent(textwrap.dedent(fence[2]), " " * 8)
