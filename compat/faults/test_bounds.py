"""The limits of every protocol hold on one node. Each check raises AssertionError, or returns its figures."""

import pytest

from faults.bounds import churn, crowd, holders, memory, rights, shares, sizes, texts

pytestmark = pytest.mark.usefixtures("binary", "suite_work")


@pytest.mark.parametrize("part", [sizes, texts, rights, holders, shares], ids=lambda it: it.__name__.rpartition(".")[2])
def test_limits(part):
    print(part.check())


@pytest.mark.slow
def test_state_shrinks_after_short_lived_queues_sessions_and_groups():
    print(churn.check(100_000))


def test_latency_without_a_crowd():
    """Shows how much the two latencies of the next tests differ by chance."""
    print(memory.check([], 0, 16))


@pytest.mark.parametrize("kind", crowd.KINDS)
def test_clients_that_read_nothing(kind):
    print(memory.check([kind], 200, 16))


@pytest.mark.slow
def test_all_kinds_of_clients_that_read_nothing():
    print(memory.check(list(crowd.KINDS), 200, 30))
