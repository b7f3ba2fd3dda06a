"""Every slot is run once, or skipped for the expected reason, whatever people and faults do meanwhile.

`MODEL_MINUTES=20 script/test tests/integration/rules/test_model.py` plays new games for that long.
"""

import os
import time

import pytest
from support.model import plays
from support.model.game import Game

MINUTES = float(os.environ.get("MODEL_MINUTES") or 0)

GAMES = {1: 12, 2: 5}
"""By the number of shards."""


@pytest.mark.timeout(900 + 60 * MINUTES)
@pytest.mark.parametrize("shard_count", GAMES)
def test_punctual_runs_the_same_slots_as_the_reference(make_system, shard_count):
    end = time.monotonic() + 60 * MINUTES / len(GAMES)
    played = 0
    while not played or time.monotonic() < end:
        for tasks, steps in plays.choose(GAMES[shard_count], is_seeded=not MINUTES):
            with make_system() as system:
                game = Game(system, tasks)
                for step in steps:
                    game.play(*step)  # fails with a list of the steps so far
                game.finish()
            played += 1
    print(f"played {played} games")
