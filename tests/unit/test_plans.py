"""A burst gets new query plans as its tables grow."""

import pytest

from app.db.plans import Plans


@pytest.mark.parametrize(
    ("batches", "expected"),
    [
        ([(500, second) for second in range(40)], [0, 1, 5, 21, 37]),
        ([(500, second) for second in range(0, 20, 3)], [0, 3, 9]),
        ([(50, 0), (50, 1), (1000, 2), (1000, 3), (1000, 4)], [0, 1, 2, 3]),
        ([(500, 0), (500, 1), (500, 60), (500, 61), (500, 62)], [0, 1, 60, 61]),
    ],
    ids=["long burst", "slow machine", "burst during steady load", "two bursts"],
)
def test_the_seconds_at_which_batches_get_new_plans(batches, expected):
    plans = Plans()
    assert [second for rows, second in batches if plans.renew(rows, second)] == expected
