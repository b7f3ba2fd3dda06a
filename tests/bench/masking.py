"""The CPU time of masking a stream. It must depend on neither the secret nor the length of the output."""

import base64
import random
import time

from app.secret_search import Search, parts
from app.secret_search.stream import MaskedStream
from bench import scale
from bench.figures import Figure

SIZE = scale.pick(250_000, tiny=1_000)
GROWTH = 4

_BYTES = random.Random(1).randbytes(9000)
SECRETS = {
    "TOKEN": _BYTES[:20].hex(),
    "URL": f"postgres://shop:{_BYTES[20:28].hex()}@db.example.com/shop",
    "KEY": f"-----BEGIN PRIVATE KEY-----\n{base64.encodebytes(_BYTES[100:2500]).decode()}-----END PRIVATE KEY-----",
    "LONGEST": base64.b64encode(_BYTES[2500:]).decode()[:8192],
    "REPETITIVE": "a/" * 4000 + "b",
    "BACKSLASHES": "\\" * 12 + "a'",
}
USUAL = ("TOKEN", "URL", "KEY")


def measure():
    figures = []
    for name, secret in SECRETS.items():
        search = Search(parts.find(secret), finds_pieces=True)
        repeated = (secret, secret[:-1], secret[:9], secret[:30], "a", "\\")
        lines = _seconds(search, "row 12 was written\n", SIZE, chunk=19)
        times = [[_seconds(search, unit, size, chunk=8192) for size in (SIZE, GROWTH * SIZE)] for unit in repeated]
        growth = max(long / short for short, long in times) / GROWTH
        slowest = max(long for _, long in times) / GROWTH
        figures += [
            Figure(name=f"{name}: short lines, CPU per character", value=lines / SIZE * 1e6, unit="µs"),
            Figure(name=f"{name}: slowest repetition, CPU per character", value=slowest / SIZE * 1e6, unit="µs"),
            Figure(name=f"{name}: CPU per character at {GROWTH} times the size", value=growth * 100, unit="%"),
        ]
    return figures


def _seconds(search, unit, size, *, chunk):
    """Return the best of three rounds. The first one compiles expressions."""
    text, rounds = (unit * (size // len(unit) + 1))[:size], []
    for _ in range(3):
        stream, began = MaskedStream(search), time.process_time()
        for start in range(0, size, chunk):
            stream.add(text[start : start + chunk])
        rounds.append(time.process_time() - began)
    return min(rounds)
