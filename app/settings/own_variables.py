"""Finds the variables with Punctual's own secrets, which the user's code must not inherit.

Each setting of the type `SecretStr` counts, so a new one needs no entry here.
"""

from collections.abc import Mapping

from app.settings import own_secrets, variables
from app.settings.fields import Fields


def find(environ: Mapping[str, str]) -> set[str]:
    """Return the names of the variables. A common name that has a preferred name may belong to the project."""
    secret_settings = {name for name, field in Fields.model_fields.items() if "SecretStr" in str(field.annotation)}
    secret_settings.remove("PUNCTUAL_SECRET_NAME")  # the secrets of tasks
    own = set()
    for name in (*secret_settings, own_secrets.FLOWER_LOGINS):
        own |= {variables.PREFERRED_NAMES.get(name, name), variables.DEFAULT_PREFIX + name}
    return {name for name in environ if name.removesuffix("_FILE") in own or name.startswith(variables.CHANNEL_PREFIX)}
