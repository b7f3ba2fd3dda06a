"""Reads the files of `pg_dump`: their revision, and the part that is Punctual's."""

import hashlib
import json
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice, takewhile
from pathlib import Path
from typing import Any, Self
from uuid import UUID

import psycopg

from app.db import schema
from app.db.shards import Membership
from deploy.server import supervisor
from deploy.server.stores import postgres_tools
from deploy.server.supervisor import StartError

OLDEST_PROGRAM = 14
FORMATS = {b"PGDMP\x01\x0f": 16, b"PGDMP\x01\x10": 17}
"""The oldest version of `pg_restore` that reads a file, by the first bytes of the file."""

ENTRY = re.compile(
    r"^(?P<id>\d+); \d+ \d+ (?P<kind>[A-Z ]+) (?P<name>.*)(?:\n;\tdepends on:(?P<needs>.*))?", re.MULTILINE
)
"""An entry of `pg_restore --list --verbose`. `name` consists of the schema, the name and the owner, without quotes."""

PARTS = re.compile(r"TABLE (DATA|ATTACH)|(CHECK |FK )?CONSTRAINT|INDEX.*|SEQUENCE.*|DEFAULT|TRIGGER|COMMENT")
"""Kinds of entries that belong to a table."""

SKIPPED_LINES = (b"\\restrict ", b"\\unrestrict ", b"SET transaction_timeout ")
"""Commands of psql, and a setting of `pg_restore` 17 that older servers reject."""


@dataclass(frozen=True)
class Dump:
    """A backup, and a program that can read it. All methods may raise StartError."""

    file: Path
    program: Path

    @classmethod
    def open(cls, path: Path, server_version: int, *, checks: bool = True) -> Self:
        """Open a file, or a folder of release 46810f7. With `checks`, read all of it, because it may be damaged."""
        file = _file_of_folder(path) if path.is_dir() else path
        try:
            with file.open("rb") as content:
                start = content.read(7)
        except OSError as exc:
            raise StartError(f"cannot read the backup {file}: {exc.strerror}") from None
        if not start.startswith(b"PGDMP"):
            raise StartError(f"{file} is not a backup: choose a file such as punctual-20261128T020000Z.dump")
        needed, programs = FORMATS.get(start, OLDEST_PROGRAM), postgres_tools.installed("pg_restore")
        if max(programs, default=0) >= needed:
            dump = cls(file, programs[max(programs)])
        else:
            dump = cls(file, postgres_tools.get("pg_restore", max(needed, server_version)))
        if checks:
            dump._text("--file=/dev/null")
        return dump

    def revision(self) -> str:
        """Return the revision of the backup, which this release must know."""
        listing = self._text("--list")
        table = schema.VERSION_TABLE if f" {schema.VERSION_TABLE} " in listing else schema.OLD_VERSION_TABLE
        rows = self._text("--data-only", "--schema=public", f"--table={table}", "--file=-")
        found = re.search(r"FROM stdin;\n(\w+)\n", rows)
        if not found or " runs uq_runs_task_slot " not in listing:
            raise StartError(f"{self.file} contains no tables of Punctual")
        if found[1] not in schema.recorded():
            raise StartError(f"unknown revision {found[1]}: restore {self.file} with the release that created it")
        return found[1]

    def membership(self) -> Membership:
        """Return the place of the saved database among the shards."""
        rows = self._text("--data-only", "--schema=public", "--table=shard_membership", "--file=-")
        found = re.search(r"FROM stdin;\n1\t([\w-]+)\t(\d+)\t(\d+)\t", rows)
        return Membership(UUID(found[1]), int(found[2]), int(found[3])) if found else Membership()

    def machines(self) -> list[str]:
        """Return the joined machines of the saved server."""
        rows = self._text("--data-only", "--schema=public", "--table=machines", "--file=-")
        if "(name, is_removed," not in rows:  # an older backup, or the table of another app
            return []
        return sorted(re.findall(r"^(\S+)\tf\t", rows, re.MULTILINE))

    def load(self, connection: psycopg.Connection[Any], objects: schema.Objects) -> None:
        """Create these objects with their rows. Their owners are left out, because this server may have other users."""
        with tempfile.NamedTemporaryFile("w") as listing:
            listing.writelines(f"{id_};\n" for id_ in self._entries(objects))
            listing.flush()
            with self._output("--no-owner", "--no-privileges", f"--use-list={listing.name}", "--file=-") as lines:
                execute_script(connection, lines)

    def _entries(self, objects: schema.Objects) -> Iterator[str]:
        """Yield the ids of the entries for these objects. An entry is listed after those that it depends on."""
        entries = list(ENTRY.finditer(self._text("--list", "--verbose")))
        schemas = {entry["id"] for entry in entries if entry["kind"] == "SCHEMA"}
        # the name of a user may contain spaces
        owner = next(filter(None, (entry["name"].partition(" runs uq_runs_task_slot")[2] for entry in entries)))
        chosen: set[str] = set()
        for entry in entries:
            name = entry["name"].removeprefix("public ")
            name = name.removesuffix(owner) if name.endswith(owner) else name.rpartition(" ")[0]
            needs = set((entry["needs"] or "").split()) - schemas
            if (
                (entry["kind"] == "TABLE" and schema.has_table(objects, name))
                or (entry["kind"] == "FUNCTION" and f"function {name}" in objects)
                or (PARTS.fullmatch(entry["kind"]) and needs and needs <= chosen)
            ):
                chosen.add(entry["id"])
                yield entry["id"]

    def _text(self, *options: str) -> str:
        with self._output(*options) as lines:
            return b"".join(lines).decode(errors="replace")

    @contextmanager
    def _output(self, *options: str) -> Iterator[Iterable[bytes]]:
        with tempfile.TemporaryFile() as errors:
            argv = [str(self.program), *options, str(self.file)]
            with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=errors, start_new_session=True) as process:
                try:
                    yield process.stdout or ()
                except BaseException:
                    supervisor.kill_group(process.pid)
                    raise
            if process.returncode:
                errors.seek(0)
                reason = errors.readline().decode(errors="replace").strip() or f"code {process.returncode}"
                raise StartError(f"pg_restore failed: {reason}")


def execute_script(connection: psycopg.Connection[Any], script: Iterable[bytes]) -> None:
    """Execute the lines of a dump. Unlike psql, this lets the caller check the result before it commits."""
    lines, statements = iter(script), bytearray()
    for line in lines:
        if line.startswith(b"COPY ") and line.endswith(b" FROM stdin;\n"):
            connection.execute(bytes(statements))
            statements.clear()
            rows = takewhile(b"\\.\n".__ne__, lines)
            with connection.cursor().copy(line) as copy:
                while chunk := b"".join(islice(rows, 200)):
                    copy.write(chunk)
        elif not line.startswith(SKIPPED_LINES):
            statements += line
    connection.execute(bytes(statements))
    connection.execute("SET search_path = public")


def _file_of_folder(folder: Path) -> Path:
    file = folder / "database.dump"
    try:
        expected = json.loads((folder / "manifest.json").read_bytes())["sha256"]
        with file.open("rb") as content:
            actual = hashlib.file_digest(content, "sha256").hexdigest()
    except (OSError, ValueError, KeyError, TypeError):
        raise StartError(f"{folder} has no readable database.dump and manifest.json: choose a .dump file") from None
    if actual != expected:
        raise StartError(f"{file} is damaged: its checksum differs from manifest.json. Choose another backup")
    return file
