"""A TypeScript client that is generated from the OpenAPI document."""

import json
import os
import shutil
import subprocess

import pytest
from support.stores import ROOT, need


@pytest.mark.package
def test_a_generated_client_compiles_in_strict_mode_and_creates_a_reminder(client, url, tmp_path):
    need("Node.js with npm", there=shutil.which("npm"))
    folder = shutil.copytree(ROOT / "tests/typescript", tmp_path / "client")
    (folder / "openapi.json").write_text(client.get("/api/v1/openapi.json").text)
    env = os.environ | {"PUNCTUAL_URL": url.removesuffix("/api/v1"), "PUNCTUAL_KEY": os.environ["PUNCTUAL_ADMIN_KEY"]}
    for command in (
        "npm ci --ignore-scripts --no-audit --no-fund --prefer-offline",
        "node_modules/.bin/openapi-typescript openapi.json --output punctual.ts",
        "node_modules/.bin/tsc --strict --skipLibCheck --target es2022 --module nodenext reminder.ts",
        "node reminder.js",
    ):
        result = subprocess.run(command.split(), cwd=folder, env=env, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
    assert json.loads(result.stdout) == [["daily", 1], ["reminder/42", 3]]


def test_each_operation_has_its_own_id(client):
    paths = client.get("/api/v1/openapi.json").json["paths"].values()
    ids = [operation["operationId"] for path in paths for name, operation in path.items() if name != "parameters"]
    assert len(set(ids)) == len(ids) > 40
