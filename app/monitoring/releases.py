"""The release that beats and workers announce, and the features that must wait until all of them have it.

Only neighbouring releases may run together, so the table needs only the features of the newest one.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

Release = tuple[int, int]
"""The first two numbers of a version."""


class Feature(NamedTuple):
    """A field or an action that beats and workers of earlier releases would ignore or misread."""

    release: Release
    subject: str
    """`task` or `calendar` for their fields, which are checked without further code. Otherwise an action's name."""
    path: tuple[str, ...] = ()
    value: str | None = None
    """The new value of an old field. Without it, every value counts that is not empty, zero or false."""


SHORT_BATCHES = Feature((0, 5), "batches without arguments")

FEATURES = (
    Feature((0, 5), "calendar", ("categories",)),  # an earlier beat would drop their days when it renews the calendar
    Feature((0, 5), "task", ("schedule", "working_day")),
    Feature((0, 5), "task", ("schedule", "type"), "manual"),  # an earlier process would complete it on a resume
    SHORT_BATCHES,
)

CURRENT = max(feature.release for feature in FEATURES)
"""The release that this code announces. It must never fall, so delete a row only if a newer one remains."""

UNANNOUNCED = (0, 4)
"""The release of a beat or worker that announces none."""

DETAILS = {"release": CURRENT, "message_options": True}
"""Part of the details of each beat and worker. Without the second key, 0.4.0 would refuse its own newest fields."""


def used_by(subject: str, fields: Mapping[str, Any]) -> tuple[Feature, ...]:
    """Return the features that these fields of a task or calendar use."""
    return tuple(feature for feature in FEATURES if feature.subject == subject and _is_used(feature, fields))


def _is_used(feature: Feature, fields: Mapping[str, Any]) -> bool:
    value: Any = fields
    for name in feature.path:
        value = (value or {}).get(name)
    if feature.value is None:
        return bool(value)
    return bool(value == feature.value)
