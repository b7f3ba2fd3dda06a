import pytest


@pytest.fixture
def databases(database, installations, still_clock):
    """One database, which a test can split."""
    with installations.open(1, still_clock) as opened:
        yield opened


@pytest.fixture
def two(database, installations, still_clock):
    """Two empty shards."""
    with installations.open(2, still_clock) as opened:
        yield opened
