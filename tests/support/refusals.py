"""Follows the advice of a refusal as a user does."""

import re
import subprocess


def paste(message: str, env: dict[str, str]) -> None:
    """Execute the only line of a message in a new terminal, which is in another folder than the server."""
    [line] = re.findall(r"`([^`]+)`", message)
    result = subprocess.run(["/bin/sh", "-c", line], cwd="/", env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"$ {line}\n{result.stdout}{result.stderr}"
