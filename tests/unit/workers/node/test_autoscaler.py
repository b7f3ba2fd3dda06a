"""When a worker starts and stops processes: the policy alone, called with a series of states."""

import pytest

from workers.node.autoscaler import TIMEOUT_SECONDS, ScalingDecision, ScalingPolicy


def room():
    return 100


@pytest.fixture
def policy():
    return ScalingPolicy(min_processes=2, max_processes=8, cooldown=30.0)


def test_a_process_is_added_after_messages_have_waited_for_the_timeout(policy):
    assert policy.decide(1.0, 2, 5, room) is None
    assert policy.decide(1.0 + TIMEOUT_SECONDS / 2, 2, 5, room) is None
    assert policy.decide(1.01 + TIMEOUT_SECONDS, 2, 5, room) == ScalingDecision(change=2, reason="3 waiting")


def test_no_process_is_added_if_messages_wait_for_less_than_the_timeout(policy):
    for at in range(20):
        assert policy.decide(at * TIMEOUT_SECONDS * 0.9, 2, 5 if at % 2 else 1, room) is None


def test_the_pool_at_most_doubles_and_grows_only_as_far_as_the_machine_permits(policy):
    policy.decide(1.0, 2, 7, room)
    assert [policy.decide(1.3, processes, 7, room).change for processes in (2, 4)] == [2, 3]
    assert policy.decide(1.4, 4, 7, lambda: 1).change == 1
    assert policy.decide(1.5, 4, 7, lambda: 0) is None


def test_after_a_slow_fork_the_policy_pauses(policy):
    policy.decide(1.0, 2, 8, room)
    policy.pause(1.3, duration=2.0)
    assert policy.decide(1.7, 3, 8, room) is None
    assert policy.decide(1.9, 3, 8, room).change == 3


def test_the_number_of_processes_stays_within_the_configured_range(policy):
    policy.decide(1.0, 8, 50, room)
    assert policy.decide(2.0, 8, 50, room) is None
    assert policy.decide(3.0, 1, 0, room).change == 1
    assert policy.decide(4.0, 9, 0, room).change == -1


def test_after_the_cooldown_the_worker_shrinks_to_the_peak_demand_of_the_last_window(policy):
    policy.decide(1.0, 8, 8, room)
    policy.decide(5.0, 8, 8, room)
    for at in range(6, 30):
        assert policy.decide(at, 8, 3, room) is None
    assert policy.decide(34.9, 8, 3, room) is None
    assert policy.decide(35.1, 8, 1, room).change == -5
    assert policy.decide(64.0, 3, 1, room) is None
    assert policy.decide(65.0, 3, 0, room).change == -1
    assert policy.decide(125.0, 2, 0, room) is None


def test_a_message_between_two_decisions_counts_for_the_peak(policy):
    policy.note(2.0, 7)
    assert policy.decide(31.0, 8, 0, room).change == -1
