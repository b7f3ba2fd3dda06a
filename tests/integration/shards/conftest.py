import pytest


@pytest.fixture
def databases(database, installations):
    """One database, which a test can split."""
    with installations.open(1) as opened:
        yield opened


@pytest.fixture
def two(database, installations):
    """Two empty shards."""
    with installations.open(2) as opened:
        yield opened
