"""The shards of `punctual server --shards`: further databases in the embedded PostgreSQL."""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from app import settings
from deploy.server.folder import settings_file
from deploy.server.folder.address import ServerAddress
from deploy.server.running import start_report
from deploy.server.shards.addresses import Addresses
from deploy.server.splitting import plan as plans
from deploy.server.splitting import split as splitting
from deploy.server.stores import embedded_postgres
from deploy.server.supervisor import StartError

MAX_SHARDS = 8
"""Each has its own beats and worker, and the embedded server has a limited number of connections."""


def setting(embedded_urls: Mapping[str, str], env: Mapping[str, str], wanted: int | None) -> dict[str, str]:
    """Return the URLs of the further shards, if the embedded server has any or must get them. May raise StartError."""
    if settings_file.is_set("PUNCTUAL_SHARD", env):
        raise StartError("PUNCTUAL_SHARD: this server runs the processes of all shards. Remove it")
    if "DATABASE_URL" not in embedded_urls or settings_file.is_set("PUNCTUAL_SHARD_URLS", env):
        if wanted is not None:
            raise StartError("--shards splits only the embedded database. Use `punctual shards split` for yours")
        return {}
    url = embedded_urls["DATABASE_URL"]
    present = Addresses.read(url, {**env, **embedded_postgres.shard_setting(url)})
    if wanted is None:
        return embedded_postgres.shard_setting(url)
    if not present.count <= wanted <= MAX_SHARDS:
        raise StartError(f"--shards: must be from {present.count} to {MAX_SHARDS}, because shards cannot be merged")
    if wanted > 1:  # before the databases exist, because each later start would try to use them
        plans.check_bucket_count(present.buckets, wanted)
    return embedded_postgres.shard_setting(url, at_least=wanted)


def split(data: Path, env: Mapping[str, str]) -> None:
    """Divide the tasks among the databases of the embedded server, if some are new. May raise StartError."""
    url = settings.read_setting("DATABASE_URL", env) or ""
    addresses = Addresses.read(url, env)
    if addresses.count == 1 or url != embedded_postgres.database_url(data.resolve()):
        return
    if addresses.urls[1:] != embedded_postgres.shard_setting(url).get("PUNCTUAL_SHARD_URLS", "").split():
        return  # other servers are split only on request
    with plans.check(addresses) as plan:
        if not plan.is_done:
            splitting.divide(plan, start_report.step)
            splitting.clean(plan, start_report.step)


def have_processes(address: ServerAddress) -> bool:
    """Return whether each shard has a beat and a worker."""
    with suppress(OSError, ValueError, KeyError):
        _, body = address.get("/api/v1/cluster")
        return all(shard["beats"] and shard["workers"] for shard in json.loads(body)["shards"])
    return False
