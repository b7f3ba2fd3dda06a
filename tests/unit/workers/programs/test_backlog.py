"""The middle of a loud program's output is dropped without processing it, and without revealing half a secret."""

import asyncio
import io
import re
from itertools import groupby

import pytest

from app import settings
from workers.programs import backlog
from workers.programs.excerpt import Excerpt
from workers.targets import shell

SECRET = "0123456789abcdefghijklmnopqrstuv"


class Recorder:
    def __init__(self, events):
        self.events = events

    def add(self, chunk):
        self.events.append(chunk)

    def skip(self, size):
        self.events.append(size)


def pass_on(chunks):
    async def feed():
        held = backlog.Backlog()
        for sink, data in chunks:
            held.add(sink, data)
        await held.finish()

    asyncio.run(feed())


def test_a_quiet_stream_keeps_its_lines_and_their_place_beside_a_loud_one(monkeypatch):
    monkeypatch.setattr(backlog, "INTERVAL", 600)
    monkeypatch.setattr(backlog, "WHOLE", 0)
    events, noise = [], bytes(64 * 1024)
    monkeypatch.setattr(backlog, "STEP", len(noise))
    loud, quiet = Recorder(events), Recorder(events)
    pass_on([*[(loud, noise)] * 500, (quiet, b"warning"), *[(loud, noise)] * 500, (quiet, b"error")])
    assert events == [*[noise] * 4, b"warning", 994 * len(noise), noise, noise, b"error"]


def test_other_programs_get_a_turn_while_a_loud_one_is_processed(monkeypatch):
    monkeypatch.setattr(backlog, "TURN", -1)
    events = []

    async def neighbour():
        while True:
            events.append("turn")
            await asyncio.sleep(0)

    async def feed():
        other, held, loud = asyncio.create_task(neighbour()), backlog.Backlog(), Recorder(events)
        for _ in range(100):
            held.add(loud, bytes(64 * 1024))
        await held.finish()
        other.cancel()

    asyncio.run(feed())
    assert (
        max(len(list(steps)) for is_turn, steps in groupby(events, lambda event: event == "turn") if not is_turn) <= 3
    )
    assert max(len(event) for event in events if isinstance(event, bytes)) == backlog.STEP


@pytest.fixture
def _secret(monkeypatch):
    monkeypatch.setenv("PUNCTUAL_SECRETS", "TOKEN@shell")
    monkeypatch.setenv("PUNCTUAL_SECRET_TOKEN", SECRET)
    settings.load.cache_clear()
    yield
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.mark.usefixtures("_secret")
@pytest.mark.parametrize("size", [7, 100, 4096])
def test_an_excerpt_has_the_whole_masked_text_however_it_arrives(size):
    text, excerpt = "".join(f"{number} {SECRET}\n" for number in range(1500)), Excerpt()
    for start in range(0, len(text), size):
        excerpt.add(text[start : start + size])
    assert excerpt.finish() == (text.replace(SECRET, "***"), False)


@pytest.mark.usefixtures("_secret")
@pytest.mark.parametrize("cut", range(1, len(SECRET), 5))
@pytest.mark.parametrize("repetitions", [1, 100])
def test_no_part_of_a_secret_is_left_at_either_side_of_a_gap(cut, repetitions):
    stream = shell.Stream("stdout", io.StringIO())
    stream.add(f"start {SECRET[:cut]}".encode())
    stream.skip(1000)
    stream.add(f"{SECRET[cut:]}{SECRET * repetitions}".encode())
    stream.add(b"")
    text = stream.excerpt.finish()[0].replace("start", "")
    assert [SECRET[at : at + 5] for at in range(len(SECRET) - 4) if SECRET[at : at + 5] in text] == []


@pytest.mark.usefixtures("_secret")
def test_the_excerpt_of_a_long_text_has_its_masked_start_and_end():
    text, excerpt = "".join(f"{number} {SECRET} of a long line\n" for number in range(50_000)), Excerpt()
    for start in range(0, len(text), 4096):
        excerpt.add(text[start : start + 4096])
    first, _, last = re.split(r"\n… (\d+) bytes left out …\n", excerpt.finish()[0])
    masked = text.replace(SECRET, "***")
    assert (first, last) == (masked[: 8 * 1024], masked[-8 * 1024 :])
