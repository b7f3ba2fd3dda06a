"""Keeps variables such as PGPORT and PGSSLMODE, which a project loads for its own database, from our connections."""

import os
from collections.abc import Mapping
from typing import Any

from psycopg import pq

from app import settings

OPTIONS = {
    option.keyword.decode(): (option.envvar.decode(), (option.compiled or b"").decode())
    for option in pq.Conninfo.get_defaults()
    if option.envvar
}
"""The variable and the default of each parameter."""

UNLISTED_DEFAULTS = {"sslcertmode": "allow", "min_protocol_version": "3.0", "max_protocol_version": "3.0"}
"""libpq reports no default for these parameters, but rejects an empty value."""


def start_parameters(from_url: Mapping[str, Any]) -> dict[str, str]:
    """Return the parameters that undo all changes of libpq's variables since this process started."""
    start = settings.start_environment()
    if all(os.environ.get(variable) == start.get(variable) for variable, _ in OPTIONS.values()):
        return {}
    if service := from_url.get("service") or start.get("PGSERVICE"):
        return {"service": service}  # its file wins over the variables, but further parameters would win over the file
    defaults = dict(UNLISTED_DEFAULTS)
    if from_url.get("sslrootcert", start.get("PGSSLROOTCERT")) == "system":
        defaults["sslmode"] = "verify-full"  # as in libpq
    parameters = {}
    for name, (variable, default) in OPTIONS.items():
        parameters[name] = start.get(variable, defaults.get(name, default))
    del parameters["service"]  # it cannot be empty, but the other parameters win over a project's service
    return parameters
