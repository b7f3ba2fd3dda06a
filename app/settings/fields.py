"""Each setting with its type, default and meaning. `script/docs generate` writes docs/settings.md from this file."""

from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, SecretStr

from app import machine
from app.enums import IncidentKind
from app.settings.projects import Project

MAX_BUCKETS = 4096

MAX_SHARDS = 64

MAX_DEFAULT_LOOPS = 4
"""A worker has an event loop per processor, up to this number. Its main process cannot feed more."""


class Fields(BaseModel):
    """The fields of `Settings`. URLs are secrets too, because they may contain passwords."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    DATABASE_URL: SecretStr
    """Address of PostgreSQL: `postgres://…`, `postgresql://…` or `postgresql+psycopg://…`. With several hosts, as in
    `postgresql://user@one:5432,two:5432/punctual`, Punctual finds the primary."""
    DATABASE_READ_URL: SecretStr | None = None
    """Address of a [read replica](docs/guides/operating/services.md#use-a-read-replica) for lists and statistics."""
    REDIS_URL: SecretStr
    """Address of Redis: `redis://…`, `rediss://…`, `unix://…`, or
    [Sentinels or a cluster](docs/guides/operating/services.md#redis-sentinel-and-redis-cluster)."""
    BROKER_URL: SecretStr
    """Address of the broker: `amqp://…` or `amqps://…`, or `redis://…` without RabbitMQ. For failover, separate several
    by `;`. It can have [TLS options](docs/guides/operating/services.md#connect-with-tls)."""

    HOST: str = "127.0.0.1"
    """The address on which web processes and Flower listen."""
    PORT: Annotated[int, Field(ge=0, le=65535)] = 8000
    """The port of the web UI and the API."""
    FLOWER_PORT: Annotated[int, Field(ge=0, le=65535)] = 5555
    """The port of Flower."""
    PUNCTUAL_SERVER_FLOWER: bool = True
    """Whether `punctual server` runs Flower. For the service, the default is off."""
    PUNCTUAL_SERVER_BEATS: Annotated[int, Field(ge=1, le=2)] = 2
    """The number of beats of `punctual server`, 1 or 2. For the service, the default is 1."""
    PUNCTUAL_SERVER_QUEUES: tuple[str, ...] = ()
    """The [queues](docs/guides/backlogs.md#add-a-queue-to-a-single-server) of the worker under `punctual server`,
    separated by commas. The default is `default`, or the name of a joined machine."""
    PUNCTUAL_MACHINES_LISTEN: str | None = None
    """The IP address on which `punctual server` accepts
    [joined machines](docs/guides/operating/machines.md#ports-certificates-and-limits). The default is all addresses."""
    PUNCTUAL_WEB_PROCESSES: Annotated[int, Field(ge=1, le=64)] | None = None
    """The number of gunicorn workers in each web process, each with 16 threads. The default is 2, or 1 on a single CPU
    and for the service."""

    SECRET_KEY: SecretStr | None = None
    """Signs sessions. It needs at least 32 characters. If it is unset, `SECRET_KEY` is used."""
    SECRET_KEY_FALLBACK: SecretStr | None = None
    """A second key that is accepted while you
    [replace the key](docs/guides/operating/rotating-secrets.md#rotate-api-keys-and-the-admin-key). If it is unset,
    `SECRET_KEY_FALLBACK` is used."""
    PUNCTUAL_ADMIN_KEY: SecretStr | None = None
    """An API key with the `admin` role. It needs at least 32 characters."""
    PUNCTUAL_ADMIN_KEY_FALLBACK: SecretStr | None = None
    """A second administrator's key that is accepted while you replace the key."""
    PUNCTUAL_OIDC_ISSUER: str = ""  # `web.oidc.config` checks these
    """The OpenID provider for [single sign-on](docs/guides/operating/sign-in.md), such as `https://id.example.com`."""
    PUNCTUAL_OIDC_CLIENT_ID: str = ""
    """The ID of Punctual's client at the provider."""
    PUNCTUAL_OIDC_CLIENT_SECRET: SecretStr | None = None
    """The secret of that client. Only web processes need it."""
    PUNCTUAL_OIDC_ROLES: str = ""
    """Who gets which role: `ROLE=group:NAME` or `ROLE=email:ADDRESS`, separated by commas or lines."""
    PUNCTUAL_OIDC_SCOPES: str = "openid email profile"
    """The scopes to request from the provider."""
    PUNCTUAL_OIDC_GROUPS_CLAIM: str = "groups"
    """The name or path of the claim with the groups, such as `realm_access.roles`."""
    PUNCTUAL_OIDC_SESSION_MINUTES: Annotated[int, Field(ge=1, le=720)] = 15
    """Minutes until the provider must confirm a role again, up to 720."""

    PUNCTUAL_BUCKETS: Annotated[int, Field(ge=1, le=MAX_BUCKETS)] = 16
    """The number of [buckets](docs/guides/operating/scaling.md#change-the-number-of-buckets) into which tasks are
    divided among the beats."""
    PUNCTUAL_SHARD_URLS: Annotated[tuple[SecretStr, ...], Field(max_length=MAX_SHARDS - 1)] = ()
    """The addresses of additional [shards](docs/guides/operating/shards.md), in their order and separated by spaces or
    lines. `DATABASE_URL` is shard 0."""
    PUNCTUAL_SHARD: Annotated[int, Field(ge=0)] = 0
    """The shard of this beat or worker."""
    PUNCTUAL_SHARD_LINK_URLS: tuple[SecretStr, ...] = ()
    """The addresses at which the shards [read each other](docs/guides/operating/shards.md#links-between-shards),
    beginning with shard 0. Only migrations, splits and restores use them. The default is their own addresses."""
    PUNCTUAL_TASK_MODULES: tuple[str, ...] = ()
    """The Python modules with [your own targets](docs/guides/targets.md), which workers import at startup."""
    PUNCTUAL_SKIP_BROKEN_MODULES: bool = False
    """Whether a worker starts without the task modules that it cannot import, and
    [opens an incident](docs/guides/operating/deploy.md#if-a-task-module-fails-to-import). Otherwise it exits. The
    service turns it on."""
    PUNCTUAL_EXTERNAL_TARGETS: tuple[tuple[str, str], ...] = ()
    """The tasks of [other Celery apps](docs/reference/celery-messages.md#schedule-the-tasks-of-an-unconnected-app),
    each as a pattern of names and a queue: `billing.*@billing`. For a connected app, `billing.*@*` accepts each queue
    that the app announces."""
    PUNCTUAL_QUEUE_PREFIX: str = ""
    """A prefix for Punctual's queues on a [shared broker](docs/guides/celery.md#queue-name-prefix), such as
    `punctual.q.`"""
    PUNCTUAL_BROKER_KEY_PREFIX: str = ""
    """The `global_keyprefix` of [your app](docs/guides/celery.md#redis-key-prefix), if Redis is the broker. Punctual
    puts it before all its keys on the broker."""
    PUNCTUAL_PROJECT_NAME: dict[str, Project] = {}
    """The [project](docs/guides/own-python.md) `name` as JSON, with `dir`, `allow`, and optionally `python` and
    `env_file`: `{"dir": "/srv/shop", "allow": ["app.jobs:*"]}`. Only workers need it."""
    PUNCTUAL_SHELL: bool = False
    """Enables the target [`shell.run`](docs/reference/built-in-targets.md#shellrun), which has no sandbox."""
    PUNCTUAL_HTTP_ALLOW_PRIVATE: bool = False
    """Allows `http.request` and the webhooks of tasks to call private addresses."""
    PUNCTUAL_HTTP_PROXY: SecretStr | None = None
    """The [proxy](docs/reference/built-in-targets.md#httprequest) for `http.request`, notifications and the sign-in
    provider: `http://[user:password@]host:port` or `https://…`."""
    PUNCTUAL_HTTP_NO_PROXY: tuple[str, ...] = ()
    """Addresses and domains, with their subdomains, that are called without the proxy: `corp.example,10.0.0.7`."""
    PUNCTUAL_HTTP2: bool | tuple[str, ...] = False
    """The hosts for which HTTPS calls try HTTP/2, such as `api.example.com,10.0.0.7:8443`, or `on` for all. Read
    [the risks](docs/reference/built-in-targets.md#http2) first."""
    PUNCTUAL_SECRETS: tuple[tuple[str, str], ...] = ()
    """The [secrets that tasks can use](docs/guides/secrets.md), each with its receiver:
    `BILLING@api.example.com,DB@shell`."""
    PUNCTUAL_SECRET_NAME: dict[str, SecretStr] = {}
    """The value of the secret `NAME`. Only workers need it."""
    PUNCTUAL_WEBHOOK_SECRET: SecretStr | None = None
    """One or more secrets `whsec_…` that [sign](docs/reference/built-in-targets.md#verify-webhook-signatures) the
    requests of `http.request`."""
    PUNCTUAL_CHANNEL_NAME: dict[str, SecretStr] = {}
    """The URL of the [channel](docs/guides/notifications.md#send-alerts-to-slack-teams-or-pagerduty) `name`, for beats
    and workers. A URL that Apprise does not accept causes only a warning."""
    PUNCTUAL_NOTIFY_CHANNELS: tuple[str, ...] = ()
    """The names of the channels that are notified unless a task has its own contacts."""
    PUNCTUAL_PING_URL: SecretStr | None = None
    """A URL that beats [call each minute](docs/guides/notifications.md#get-alerted-when-punctual-itself-is-down) while
    runs are executed."""
    PUNCTUAL_NOTIFY_WEBHOOK: SecretStr | None = None
    """A URL that receives [notifications](docs/guides/notifications.md#send-alerts-to-a-webhook) as JSON. It may be
    private."""
    PUNCTUAL_NOTIFY_SECRET: SecretStr | None = None
    """One or more secrets `whsec_…` that sign notifications."""
    PUNCTUAL_NOTIFY_EMAIL: tuple[str, ...] = ()
    """The email addresses that are notified unless a task has its own contacts."""
    PUNCTUAL_NOTIFY_ON: tuple[IncidentKind, ...] = tuple(IncidentKind)
    """The kinds of incidents to notify about. Both `failed` and `paused` include the problems of Punctual itself."""
    PUNCTUAL_SMTP_URL: SecretStr | None = None
    """The mail server for beats and workers: `smtps://user:password@host`, `smtp+starttls://user:password@host`, or
    `smtp://host` without a password. The default ports are 465, 587 and 25."""
    PUNCTUAL_MAIL_FROM: str = ""
    """The sender address of emails. It is required if tasks name email addresses."""
    PUNCTUAL_PUBLIC_URL: str = ""
    """The address of the web UI, for single sign-on and for links in notifications: `https://punctual.example.com`.
    It may end with a proxy's
    [path prefix](docs/guides/operating/small-server.md#serve-punctual-under-a-path-prefix-with-nginx).
    Without a sign-in provider, `punctual server` defaults to its own address."""
    PUNCTUAL_HEALTH_PATH: Path | None = None
    """The file that a beat writes for [health checks](docs/guides/operating/monitoring.md#health-checks). Give each
    beat its own. A file with other content is never replaced."""
    PUNCTUAL_METRICS_PORT: Annotated[int, Field(ge=0, le=65526)] = 0
    """The port for [`/healthz`, `/readyz` and `/metrics`](docs/guides/operating/monitoring.md) of beats and workers.
    Each process takes the first free port of the ten that start here. 0 turns it off."""
    PUNCTUAL_WAIT_FOR_DATABASE: bool = False
    """Whether a starting beat or worker takes no work until the database is migrated and its user has all rights. The
    Kubernetes manifests and the Helm chart turn it on."""
    PUNCTUAL_MAX_BODY: Annotated[int, Field(ge=1024)] = 64 * 1024
    """The maximum size of a request body in bytes, except in bulk requests."""
    PUNCTUAL_RATE_LIMIT_PER_KEY: Annotated[int, Field(ge=0)] = 6_000
    """Requests per minute and key, for all web processes together. 0 means no limit."""
    PUNCTUAL_RATE_LIMIT_PER_ADDRESS: Annotated[int, Field(ge=0)] = 12_000
    """Requests per minute and IP address. 0 means no limit."""
    PUNCTUAL_RATE_LIMIT_FAILED_AUTH: Annotated[int, Field(ge=0)] = 60
    """Requests per minute and IP address without a valid key. 0 means no limit."""
    PUNCTUAL_TRUSTED_PROXIES: Annotated[int, Field(ge=0, le=10)] = 0
    """The number of proxies in front of the web processes whose `X-Forwarded-…` headers are trusted."""
    PUNCTUAL_CORS_ORIGINS: tuple[str, ...] = ()
    """The origins from which browsers may call the API (CORS), such as `https://ops.example.com`."""
    PUNCTUAL_REQUIRE_IF_MATCH: bool = False
    """Responds with 428 to a change of a task or run without `If-Match`. The value `*` in that header matches any
    version."""
    PUNCTUAL_ASYNC_PROCESSES: Annotated[int, Field(ge=0, le=64)] = Field(
        default_factory=lambda: min(machine.processors(), MAX_DEFAULT_LOOPS)
    )
    """Event loop processes per worker, for [`async def` targets](docs/guides/async.md). With 0, pool processes execute
    those targets."""
    PUNCTUAL_ASYNC_MIN_PROCESSES: Annotated[int, Field(ge=1, le=64)] | None = None
    """The minimum number of event loop processes per worker. The worker starts more when it needs them. By default it
    keeps all of them running, but `punctual server` keeps one."""
    PUNCTUAL_ASYNC_RUNS: Annotated[int, Field(ge=1, le=10_000)] = 1_250
    """Concurrent runs per event loop process. A fifth of them is
    [reserved](docs/guides/backlogs.md#reserved-capacity)."""
    PUNCTUAL_ASYNC_RUNS_PER_HOST: Annotated[int, Field(ge=1, le=10_000)] = 500
    """Concurrent calls of `http.request` to one host, per event loop process."""
    PUNCTUAL_FAIL_POINT: str = ""
    """For tests: kills or pauses the process at a step, such as `claimed:3:kill` or `fired:1:pause=15`. The database's
    name must contain `drill` or `test`."""
    PUNCTUAL_WORKER_MIN_PROCESSES: Annotated[int, Field(ge=1, le=256)] = 2
    """The minimum number of pool processes per worker. See
    [autoscaling](docs/guides/backlogs.md#autoscaling)."""
    PUNCTUAL_WORKER_MAX_PROCESSES: Annotated[int, Field(ge=1, le=256)] | None = None
    """The maximum concurrency of plain functions per worker: its number of pool processes. It also applies
    separately to shell commands."""
    PUNCTUAL_WORKER_MAX_TASKS_PER_CHILD: Annotated[int, Field(ge=1)] | None = None
    """The number of runs after which a pool process is
    [replaced](docs/guides/backlogs.md#recycle-processes-that-leak-memory). It covers plain functions, but not threaded
    or `async def` ones. The worker's `--max-tasks-per-child` overrides it."""
    PUNCTUAL_WORKER_MAX_MEMORY_PER_CHILD: Annotated[int, Field(ge=1)] | None = None
    """The resident memory in KiB above which a pool process is replaced after its run. It covers plain functions, but
    not threaded or `async def` ones. The worker's `--max-memory-per-child` overrides it."""
    PUNCTUAL_LOST_AFTER: Annotated[float, Field(ge=3, le=3600)] = 30.0
    """Seconds without a heartbeat after which a long-running attempt is [lost](docs/explanation/crashes.md)."""
    PUNCTUAL_AUTOSCALE_COOLDOWN: Annotated[float, Field(gt=0)] = 30.0
    """Seconds until an idle pool process stops."""
    PUNCTUAL_SHUTDOWN_GRACE: Annotated[float, Field(ge=0)] = 25.0
    """Seconds for runs and requests to finish after SIGTERM. See
    [shutdown](docs/guides/operating/deploy.md#graceful-shutdown)."""
    PUNCTUAL_ARCHIVE_PATH: Path | None = None
    """The folder for [archives](docs/guides/operating/backup.md#data-retention-how-long-run-history-is-kept) of old
    runs. Without it, they are only deleted."""
    PUNCTUAL_RETENTION_DAYS: Annotated[int, Field(ge=0, le=36_500)] = 400
    """Days for which runs are [kept](docs/guides/operating/backup.md#data-retention-how-long-run-history-is-kept). 0
    keeps them forever."""
    PUNCTUAL_OUTPUT_DAYS: Annotated[int, Field(ge=1, le=36_500)] = 14
    """Days for which the middle of a [long output](docs/guides/targets.md#long-output) is kept."""
    PUNCTUAL_OUTPUT_MB: Annotated[int, Field(ge=1)] = 1_000
    """Compressed megabytes for all long outputs. Above that, the task that uses most loses its oldest."""
    PUNCTUAL_AUDIT_RETENTION_DAYS: Annotated[int, Field(ge=0, le=36_500)] = 400
    """Days for which the audit log is kept, at least 90. 0 keeps it forever."""
    PUNCTUAL_EXPIRE_HISTORY: bool | None = None
    """Deletes old completed tasks, audit entries and revoked keys. For a
    [database that 0.1.0 created](docs/changelog.md#020), the default is off."""

    OTEL_EXPORTER_OTLP_ENDPOINT: str | None = None
    """The collector for [traces](docs/guides/operating/monitoring.md#opentelemetry-traces), by OTLP over HTTP:
    `http://collector:4318`. OpenTelemetry's other settings apply too."""
    OTEL_TRACES_SAMPLER_ARG: Annotated[float, Field(ge=0, le=1)] = 1.0
    """The share of runs that are traced, from 0 to 1."""

    LOG_LEVEL: Literal["DEBUG", "INFO", "WARNING", "ERROR"] = "INFO"
    """`DEBUG`, `INFO`, `WARNING` or `ERROR`."""
    LOG_FORMAT: Literal["json", "console"] = "json"
    """`json`, or `console` for human-readable lines."""
