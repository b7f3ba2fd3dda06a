"""Schemathesis with a running stack: each response to random requests must match the OpenAPI document."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.stack import KEY

pytestmark = pytest.mark.fuzzing

CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "ignored_auth",
    "unsupported_method",
    "allow_header_conformance",
    "use_after_free",
)
EXAMPLES = os.environ.get("EXAMPLES", "12")
SEED = os.environ.get("SEED", "1")
"""Number of random cases for each call, and their seed. Set both to find more."""


@pytest.fixture
def stack(make_stack):
    """A separate stack, because random requests leave many tasks."""
    stack = make_stack("redis")
    stack.start_all(beats=1)
    yield stack
    stack.stop_all()


@pytest.mark.timeout(900)
def test_every_response_matches_the_openapi_document(stack, tmp_path):
    base = f"http://127.0.0.1:{stack.port}"
    # One worker, because Hypothesis parses source code, and Python 3.11 cannot do that in two threads at once:
    # "AST constructor recursion depth mismatch", see https://github.com/python/cpython/issues/106905.
    command = [
        *(sys.executable, "-m", "schemathesis.cli", "run", f"{base}/api/v1/openapi.json"),
        *("--header", f"Authorization: Bearer {KEY}", "--origin", base, "--workers", "1"),
        *("--phases", "examples,coverage,fuzzing,stateful", "--checks", ",".join(CHECKS)),
        *(
            "--max-examples",
            EXAMPLES,
            "--seed",
            SEED,
            "--continue-on-failure",
            "--suppress-health-check",
            "all",
            "--warnings",
            "off",
        ),
    ]
    env = os.environ | {"SCHEMATHESIS_HOOKS": "shorter", "PYTHONPATH": str(Path(__file__).parent)}
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-6000:] + result.stderr[-2000:]
    for phase in ("Examples", "Coverage", "Fuzzing", "Stateful"):
        assert f"✅ {phase}" in result.stdout, result.stdout[-6000:]
