"""Create the OpenAPI document and a page that shows it. The page works without internet access."""

from pathlib import Path
from typing import Any

import flask
import flask_smorest
import flask_swagger_ui
from apispec.ext.marshmallow import MarshmallowPlugin

from app import schedules
from app.enums import OnClosed
from app.schedules import serialization
from web import openapi_clients
from web.schemas import common

ASSETS = Path(flask_swagger_ui.__file__).parent / "dist"

CONFIG = {
    "API_TITLE": "Punctual",
    "API_VERSION": "v1",
    "OPENAPI_VERSION": "3.1.0",
    "OPENAPI_URL_PREFIX": "/api",
    "OPENAPI_JSON_PATH": "v1/openapi.json",
    "OPENAPI_SWAGGER_UI_PATH": "docs",
    "OPENAPI_SWAGGER_UI_URL": "/api/docs/assets/",
    "OPENAPI_SWAGGER_UI_CONFIG": {"validatorUrl": None, "deepLinking": True},
    "API_SPEC_OPTIONS": {
        "info": {
            "description": "A distributed task scheduler. Times are RFC 3339 with an offset; responses use UTC. "
            "A slot is a time at which a task is scheduled to run."
        },
        "security": [{"key": []}],
    },
}

TIME = {"type": "string", "format": "date-time"}
NULLABLE_TIME = {"type": ["string", "null"], "format": "date-time"}
ZONE = {"type": ["string", "null"], "default": "UTC", "description": "An IANA time zone.", "examples": ["Europe/Paris"]}
PREDECESSOR = {"type": "string", "minLength": 1, "description": "The name or ID of a task. Responses have its name."}
OUTCOME = {
    "type": ["string", "null"],
    "enum": [*schedules.OUTCOMES, None],
    "default": "succeeded",
    "description": "How a run of that task must end. `ended` means `succeeded` or `failed`.",
}
SECONDS_AHEAD = {
    "type": "number",
    "minimum": 0,
    "maximum": serialization.MAX_INTERVAL_SECONDS,
    "description": "Seconds after the request. Responses contain the resulting time as `at`.",
    "examples": [1800],
}
CALENDAR_FIELDS = {
    "calendar": {"type": ["string", "null"], "description": "The name of a calendar with the working days."},
    "on_closed": {
        "type": ["string", "null"],
        "enum": [*map(str, OnClosed), None],
        "default": "skip",
        "description": "Whether a slot on a closed day is left out, or moves to the next or previous working day.",
    },
    "working_day": {
        "type": ["integer", "null"],
        "minimum": -serialization.MAX_WORKING_DAY,
        "maximum": serialization.MAX_WORKING_DAY,
        "description": "The working day of their month to which all slots move: 3 is the third, and -1 the last.",
    },
}
ALSO = {
    "type": ["array", "null"],
    "items": {"type": "string", "minLength": 1},
    "maxItems": serialization.MAX_ALSO,
    "description": "Further cron expressions. Equal times are one slot.",
    "examples": [["0 10 * * SAT,SUN"]],
}


def text_field(description: str, example: str) -> dict[str, Any]:
    """Describe a text that must not be empty."""
    return {"type": "string", "minLength": 1, "description": description, "examples": [example]}


def schedule_type(name: str, *required: str, **fields: Any) -> dict[str, Any]:
    """Describe one type of schedule."""
    return {
        "type": "object",
        "properties": {"type": {"type": "string", "enum": [name], "description": "The schedule type."}, **fields},
        "required": ["type", *required],
        "additionalProperties": False,
    }


SCHEDULES = [
    schedule_type("now", at=NULLABLE_TIME | {"description": "The slot. By default, the time of the request."}),
    schedule_type("once", at=TIME | {"description": "The slot. Give either `at` or `in`."}, **{"in": SECONDS_AHEAD}),
    schedule_type(
        "cron",
        "expression",
        expression=text_field("A cron expression.", "0 9 * * MON-FRI"),
        also=ALSO,
        timezone=ZONE,
        **CALENDAR_FIELDS,
    ),
    schedule_type("after", "task", task=PREDECESSOR, on=OUTCOME),
    schedule_type("manual"),
    schedule_type(
        "interval",
        "every",
        every={"type": "number", "minimum": 1, "description": "Seconds between two slots."},
        anchor=NULLABLE_TIME | {"description": "The time from which the intervals count."},
        from_end={
            "type": ["boolean", "null"],
            "description": "Wait `every` seconds after the end of each run. Responses omit the default, false.",
        },
    ),
    schedule_type(
        "rrule",
        "rule",
        "starts",
        rule=text_field("A recurrence rule of RFC 5545.", "FREQ=MONTHLY;BYDAY=-1FR"),
        starts=TIME | {"description": "The start of the rule."},
        timezone=ZONE,
        **CALENDAR_FIELDS,
    ),
]
"""Schedules as JSON Schema, because `app.schedules` parses them, not marshmallow."""

assets = flask.Blueprint("docs", __name__)


class Api(flask_smorest.Api):  # type: ignore[misc]
    """flask-smorest's extension without its error handler: `web.errors` handles all errors."""

    ERROR_SCHEMA = common.ErrorSchema

    def _register_error_handlers(self) -> None:
        pass

    def _openapi_json(self) -> flask.Response:
        document = openapi_clients.adapt(self.spec.to_dict())
        if prefix := flask.request.script_root:
            document = document | {"servers": [{"url": prefix}]}
        return flask.Response(flask.json.dumps(document, indent=2, sort_keys=False), mimetype="application/json")

    def _openapi_swagger_ui(self) -> str:
        """Render the library's page, whose files would otherwise lack a proxy's path prefix."""
        return flask.render_template(
            "swagger_ui.html",
            title=self.spec.title,
            spec_url=flask.url_for("api-docs.openapi_json"),
            swagger_ui_url=flask.request.script_root + self._swagger_ui_url,
            swagger_ui_config=CONFIG["OPENAPI_SWAGGER_UI_CONFIG"],
        )


def register(app: flask.Flask) -> Api:
    """Add the document and its page to the app. Return the Api on which blueprints are registered."""
    app.config.update(CONFIG)
    api = Api(app, spec_kwargs={"marshmallow_plugin": MarshmallowPlugin(schema_name_resolver=_name)})
    api.spec.components.security_scheme("key", {"type": "http", "scheme": "bearer"})
    _register_schedules(api)
    app.register_blueprint(assets)
    return api


def _register_schedules(api: Api) -> None:
    """Add a named schema for each schedule type, and `Schedule`, which chooses one by its `type`."""
    references = {}
    for schema in SCHEDULES:
        [kind] = schema["properties"]["type"]["enum"]
        name = f"{kind.title()}Schedule"
        api.spec.components.schema(name, schema)
        references[kind] = openapi_clients.PREFIX + name
    variants = [{"$ref": reference} for reference in references.values()]
    discriminator = {"propertyName": "type", "mapping": references}
    api.spec.components.schema("Schedule", {"oneOf": variants, "discriminator": discriminator})


@assets.get("/api/docs/assets/<path:name>")
def asset(name: str) -> flask.Response:
    """Serve Swagger UI's files from its package."""
    return flask.send_from_directory(ASSETS, name, max_age=3600)


def _name(schema: Any) -> str:
    """Name a schema in the document after its class, without the suffix `Schema`."""
    cls = schema if isinstance(schema, type) else type(schema)
    return cls.__name__.removesuffix("Schema")
