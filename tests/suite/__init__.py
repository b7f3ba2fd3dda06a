"""The program behind `script/test`: it starts the servers, runs pytest in phases, and sums up.

In-process tests run first, and tests that start Punctual's processes (a stack) follow. Each worker of pytest-xdist has
its own PostgreSQL and Redis. Tests for RabbitMQ are skipped unless TEST_BROKERS lists a virtual host for each worker.
`.data/tests/*.jsonl` shows which tests ran before a failed one in the same worker.
"""

from pathlib import Path

ROOT = Path(__file__).parents[2]
