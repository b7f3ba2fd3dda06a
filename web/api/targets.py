"""`GET /targets` and `GET /secrets`: functions and secrets for tasks."""

from typing import Any

from app import queries, secrets
from web.access import auth
from web.blueprint import Blueprint
from web.schemas import common

blp = Blueprint("targets", "Functions that tasks can call, and secrets that they can use.")


@blp.view("GET", "/targets")
@blp.response(200, common.TargetPageSchema)
def index() -> dict[str, Any]:
    """List the targets that workers can run."""
    with auth.transaction() as session:
        return {"items": queries.targets(session), "next": None}


@blp.view("GET", "/secrets")
@blp.response(200, common.SecretPageSchema)
def index_secrets() -> dict[str, Any]:
    """List the secrets that tasks can use, without their values."""
    return {
        "items": [
            {
                "name": name,
                "hosts": [host.removeprefix("https://") for host in receivers if host != secrets.SHELL],
                "shell": secrets.SHELL in receivers,
            }
            for name, receivers in secrets.receivers().items()
        ],
        "next": None,
    }
