"""The user's code does not inherit Punctual's own secret settings."""

import json
import os
import subprocess
import sys

from support.stores import ROOT

from deploy.server.folder import configuration

OWN, PROJECT = "Own1" * 8, "Project1" * 4

JOBS = """
import os, subprocess, sys
# not `print`, which would mask the values
subprocess.run([sys.executable, "-c", "import json, os; json.dump(dict(os.environ), open('env.json', 'w'))"])
"""


def test_task_modules_inherit_the_variables_of_the_project_but_no_secret_of_punctual(tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS)
    (tmp_path / OWN).write_text(f"https://example.com/{OWN}")
    keys = ("ADMIN_KEY", "ADMIN_KEY_FALLBACK", "SESSION_KEY", "SESSION_KEY_FALLBACK", "OIDC_CLIENT_SECRET")
    own = {f"PUNCTUAL_{name}": OWN for name in keys} | {
        "PUNCTUAL_CHANNEL_OPS": f"json://example.com/{OWN}",
        "PUNCTUAL_CHANNEL_DEV_FILE": str(tmp_path / OWN),
        "PUNCTUAL_NOTIFY_WEBHOOK_FILE": str(tmp_path / OWN),
        "PUNCTUAL_PING_URL": f"https://example.com/{OWN}",
        "PUNCTUAL_HTTP_PROXY": f"http://me:{OWN}@example.com",
        "PUNCTUAL_SHARD_URLS": f"postgresql://me:{OWN}@db/shard",
        "PUNCTUAL_DATABASE_READ_URL": f"postgresql://me:{OWN}@replica/punctual",
        "BROKER_URL": f"amqp://me:{OWN}@broker//",
        "FLOWER_BASIC_AUTH": f"admin:{OWN}",
    }
    names = ("DATABASE_URL", "DATABASE_READ_URL", "REDIS_URL", "SECRET_KEY", "CELERY_BROKER_URL", "PUNCTUAL_BROKER_URL")
    kept = dict.fromkeys((*names, "PUNCTUAL_KEY", "PUNCTUAL_SECRET_KEY", "PUNCTUAL_SECRET_NAME"), PROJECT)
    kept |= {"PUNCTUAL_SECRETS": "KEY@shell,NAME@shell", "PUNCTUAL_TASK_MODULES": "jobs", "PATH": os.defpath}
    embedded = {"DATABASE_URL": f"postgresql://me:{OWN}@db/punctual", "REDIS_URL": f"redis://:{OWN}@cache"}
    env = configuration.with_stores(tmp_path, embedded | {"BROKER_URL": embedded["REDIS_URL"]}, own | kept)
    argv = [sys.executable, "-P", ROOT / "deploy/launcher.py", "check-modules"]
    subprocess.run(argv, env=env, cwd=tmp_path, check=True)
    inherited = json.loads((tmp_path / "env.json").read_text())
    assert [name for name, value in inherited.items() if OWN in value] == []
    assert kept.keys() <= inherited.keys()
