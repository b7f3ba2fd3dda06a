"""A model of Redis that executes the scripts of `beat.leases`.

tests/integration/scheduling/test_leases.py compares it with a real Redis.
"""

from collections.abc import Callable, Sequence
from typing import Any

from beat import leases

Script = Callable[[int, Sequence[str], list[str]], Any]


class RedisModel:
    """`now` returns the time of Redis in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.scripts: dict[str, Script] = {
            leases.RENEW: self._renew,
            leases.ACQUIRE: self._acquire,
            leases.RELEASE: self._release,
        }
        self.clear()

    def clear(self) -> None:
        """Delete everything, as the command FLUSHALL."""
        self.strings: dict[str, tuple[str, float]] = {}
        """Values with their expiry in milliseconds."""
        self.scores: dict[str, int] = {}
        """The live beats with the time of their last renewal, the oldest first."""

    def execute(self, source: str, keys: Sequence[str], args: Sequence[Any]) -> Any:
        return self.scripts[source](self._milliseconds(), keys, [str(arg) for arg in args])

    def get(self, key: str) -> str | None:
        return self._get(self._milliseconds(), key)

    def _get(self, now: int, key: str) -> str | None:
        value, until = self.strings.get(key, (None, 0))
        return value if now < until else None

    def _renew(self, now: int, keys: Sequence[str], args: list[str]) -> list[Any]:
        name, ttl, heartbeat, *tokens = args
        self.scores.pop(name, None)
        self.scores[name] = now
        while self.scores[oldest := next(iter(self.scores))] <= now - int(heartbeat):
            del self.scores[oldest]
        renewed = [int(self._get(now, key) == token) for key, token in zip(keys[1:], tokens, strict=True)]
        self.strings |= {
            key: (token, now + int(ttl)) for key, token, ours in zip(keys[1:], tokens, renewed, strict=True) if ours
        }
        return [list(self.scores), renewed]

    def _acquire(self, now: int, keys: Sequence[str], args: list[str]) -> list[int]:
        name, ttl, room, token = args
        indexes: list[int] = []
        for index, key in enumerate(keys):
            if len(indexes) >= int(room):
                break
            holder = self._get(now, key)
            if holder is None or holder.startswith(f"{name}:"):
                self.strings[key] = (token, now + int(ttl))
                indexes.append(index)
        return indexes

    def _release(self, now: int, keys: Sequence[str], args: list[str]) -> int:
        self.scores.pop(args[0], None)
        own_keys = [key for key, token in zip(keys[1:], args[1:], strict=True) if self._get(now, key) == token]
        for key in own_keys:
            del self.strings[key]
        return len(own_keys)

    def _milliseconds(self) -> int:
        return int(self.now() * 1000)
