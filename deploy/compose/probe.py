"""The health check of a container, because the image has no curl: `python -m deploy.compose.probe URL`."""

import http.client
import sys
from urllib.parse import urlsplit

TIMEOUT = 8
"""Seconds to wait for the answer."""


def main(url: str) -> int:
    """Print the answer for `docker inspect`, and return the exit code."""
    parts = urlsplit(url)
    # not urllib, which would use the HTTP_PROXY of a worker's targets
    connection = http.client.HTTPConnection(parts.netloc, timeout=TIMEOUT)
    try:
        connection.request("GET", f"{parts.path}?{parts.query}")
        answer = connection.getresponse()
        print(answer.read().decode())
    except (OSError, http.client.HTTPException) as exc:
        print(f"no answer from {url}: {exc}")
        return 1
    finally:
        connection.close()
    return 0 if answer.status == http.client.OK else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
