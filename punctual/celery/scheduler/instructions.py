"""The pauses and rhythms that a fallback has last seen. A file keeps them for a restart during an outage."""

import json
import logging
import os
import secrets
from datetime import UTC, datetime
from pathlib import Path

from punctual.celery.scheduler.identity import Identity
from punctual.types import Json

log = logging.getLogger(__name__)


def find_file(schedule_file: str, identity: Identity) -> Path:
    """Return the file of a schedule. After a restart during an outage, only its name shows a further schedule."""
    further = Path(f"{schedule_file}.{identity.further_owner}.json")
    if identity.is_further or os.path.exists(further):  # noqa: PTH110 - Path raises without the permission
        return further
    return Path(f"{schedule_file}.{identity.owner}.json")


class Instructions:
    def __init__(self, path: Path) -> None:
        self.load(path)

    def load(self, path: Path) -> None:
        self.path = path
        self.storage = secrets.token_hex(8)
        """Identifies this file, and so the file of last runs beside it."""
        self.digest: str | None = None
        """None until Punctual or the file has given any instructions."""
        self.withheld: set[str] = set()
        self.anchors: dict[str, datetime] = {}
        try:
            stored = json.loads(path.read_bytes())
            storage = bytes.fromhex(stored["storage"])[:8].hex()
            self._use(stored)
            self.storage = storage or self.storage
        except FileNotFoundError:
            pass
        except (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError) as exc:
            log.warning("ignoring %s, because reading it raises %s", path, type(exc).__name__)

    def update(self, given: Json) -> None:
        self._use(given)
        new_file = self.path.with_name(f"{self.path.name}.{secrets.token_hex(4)}")
        try:
            new_file.write_text(json.dumps(given | {"storage": self.storage}), encoding="utf-8")
            new_file.replace(self.path)
        except OSError as exc:
            message = "cannot write %s, so a restart during an outage forgets the pauses. Use `--schedule PATH`: %s"
            log.warning(message, self.path, exc.strerror)

    def _use(self, given: Json) -> None:
        anchors = {key: datetime.fromisoformat(at).astimezone(UTC) for key, at in given["anchors"].items()}
        digest = bytes.fromhex(given["digest"])[:32].hex()
        self.withheld, self.anchors, self.digest = set(given["withheld"]), anchors, digest or None
