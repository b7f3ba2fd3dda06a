"""Verify the hash chain of the audit log. The hash of each entry covers its content and the previous hash."""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import NamedTuple

from punctual.types import Json

FIRST_PREVIOUS = "0" * 64
"""Previous hash of the first entry."""

RETENTION = timedelta(days=90)
"""Retention of the log. The server deletes the oldest entries, so a chain may begin later than at position 1."""

SHARD_ID_BITS = 44
"""The id of an entry, shifted by this, is the number of its shard."""


class _Link(NamedTuple):
    position: int
    at: str
    previous: str
    hash: str
    computed_hash: str


@dataclass(frozen=True, kw_only=True)
class Break:
    """The first position at which the chain is broken."""

    position: int
    reason: str


@dataclass(frozen=True, kw_only=True)
class Verification:
    """The result of a verification."""

    first: int
    """Position of the first entry. Older ones were deleted after their retention period."""
    good: int
    """Number of valid entries from the first one on."""
    head: str
    """Hash of the last valid entry. With shards, one for each that has entries."""
    unsealed: int
    """Number of entries that are too recent to be in the chain."""
    broken: Break | None


def digest(entry: Json) -> str:
    """Compute the hash of an entry."""
    content = {name: value for name, value in entry.items() if name != "hash"}
    text = json.dumps(content, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return hashlib.sha256(text.encode()).hexdigest()


def check(entries: Iterable[Json], now: datetime) -> Verification:
    """Verify entries in any order. Each shard has its own chain, which continues the one that it was split from."""
    unsealed = 0
    chains: dict[int, list[_Link]] = defaultdict(list, {0: []})
    for entry in entries:
        if entry["position"] is None:
            unsealed += 1
        else:
            link = _Link(entry["position"], entry["at"], entry["previous"], entry["hash"], digest(entry))
            chains[entry["id"] >> SHARD_ID_BITS].append(link)
    verdicts: dict[int, Verification] = {}
    for shard, chain in sorted(chains.items()):
        chain.sort()
        earlier = [chains[other] for other in verdicts]
        verdicts[shard] = _check_chain(chain, is_start_given=bool(chain) and _may_begin(chain[0], earlier, now))
    if len(verdicts) == 1:
        return replace(verdicts[0], unsealed=unsealed)
    breaks = [
        replace(verdict.broken, reason=f"in shard {shard}, {verdict.broken.reason}")
        for shard, verdict in verdicts.items()
        if verdict.broken
    ]
    return Verification(
        first=verdicts[0].first,
        good=sum(verdict.good for verdict in verdicts.values()),
        head=" ".join(verdict.head for verdict in verdicts.values()),
        unsealed=unsealed,
        broken=breaks[0] if breaks else None,
    )


def _may_begin(first: _Link, earlier_chains: Sequence[Sequence[_Link]], now: datetime) -> bool:
    """Return whether the entry before this one has expired, or is in the chain of an earlier shard."""
    if datetime.fromisoformat(first.at) < now - RETENTION:
        return True
    for chain in earlier_chains:
        has_expired = bool(chain) and chain[0].position >= first.position > 1
        if has_expired or any((link.position + 1, link.hash) == (first.position, first.previous) for link in chain):
            return True
    return False


def _check_chain(chain: Sequence[_Link], *, is_start_given: bool) -> Verification:
    start_position, last_hash = (chain[0].position - 1, chain[0].previous) if is_start_given else (0, FIRST_PREVIOUS)
    last_position, broken = start_position, None
    for position, _, previous, stored, computed in chain:
        if position == last_position:
            reason = "two entries have this position"
        elif position != last_position + 1:
            reason = "the entry is missing"
        elif previous != last_hash:
            reason = "it does not contain the hash of the previous entry"
        elif stored != computed:
            reason = "its content was changed"
        else:
            last_position, last_hash = position, stored
            continue
        broken = Break(position=min(last_position + 1, position), reason=reason)
        break
    return Verification(
        first=start_position + 1, good=last_position - start_position, head=last_hash, unsealed=0, broken=broken
    )
