from contextlib import ExitStack

import pytest
from support.shards import Databases


@pytest.fixture
def databases(database, template):
    """One database, which a test can split."""
    with ExitStack() as stack:
        yield Databases(stack, template)


@pytest.fixture
def two(databases):
    """Two empty shards."""
    databases.grow()
    return databases
