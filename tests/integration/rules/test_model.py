"""Every slot is run once, or skipped for the expected reason, whatever people and faults do meanwhile.

`MODEL_MINUTES=20 script/test tests/integration/rules/test_model.py` plays new games for that long.

After each step, the runs are compared with the reference in `support.model`, which a changed rule for slots must change
too. CI plays the same games each time. With `-s`, the steps of a failed game are printed.
"""

import os
import time
from random import Random

import pytest
from support.model import app_plays, plays
from support.model.app_game import AppGame
from support.model.game import Game

MINUTES = float(os.environ.get("MODEL_MINUTES") or 0)

GAMES = {1: 12, 2: 5}
"""By the number of shards."""

APP_GAMES = [*((1, [kind]) for kind in app_plays.OF_OPERATOR), (2, list(app_plays.OF_OPERATOR))]

SEED = 1302
"""Its games begin with rare orders: a resume after the time of a cancelled call, and a removal while a run waits."""


@pytest.mark.slow
@pytest.mark.timeout(900 + 60 * MINUTES)
@pytest.mark.parametrize("shard_count", GAMES)
def test_punctual_runs_the_same_slots_as_the_reference(make_system, shard_count):
    end = time.monotonic() + 30 * MINUTES / len(GAMES)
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


@pytest.mark.slow
@pytest.mark.timeout(900 + 60 * MINUTES)
@pytest.mark.parametrize(("shard_count", "kinds"), APP_GAMES, ids=str)
def test_an_app_and_an_operator_never_undo_each_others_decisions(make_system, shard_count, kinds):
    end = time.monotonic() + 30 * MINUTES / len(APP_GAMES)
    random = Random(None if MINUTES else f"{SEED} {kinds}")
    played = 0
    while not played or time.monotonic() < end:
        with make_system() as system:
            game = AppGame(system)
            for step in app_plays.choose(random, kinds):
                game.play(*step)
        played += 1
    print(f"played {played} games")
