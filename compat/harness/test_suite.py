"""No run passes without having checked something."""

import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from harness import suite
from harness.lab import PEER, Outcomes

pytestmark = pytest.mark.ci


def play(work, source, nodes=1):
    """Runs a program whose only listed scenario is `one`, without any broker."""
    program = suite.Program("client", "a client", lambda: [sys.executable, "-c", source], "amqp", "amqp", ["one"])
    return program.play(["client.one"], nodes, {}, work)


def test_scenarios_decide(tmp_path):
    suite.judge(play(tmp_path, r"print('one\tworks\t')"))("client.one", None)
    with pytest.raises(RuntimeError, match="it does not"):
        suite.judge(play(tmp_path, r"print('one\tworks\tit does not')"))("client.one", None)


@pytest.mark.parametrize("nodes", [1, PEER], ids=["walser", "peer"])
def test_a_program_that_prints_nothing_fails(tmp_path, nodes):
    with pytest.raises(RuntimeError, match="without a verdict"):
        play(tmp_path, "", nodes)


def test_a_scenario_without_a_test_fails(tmp_path):
    with pytest.raises(RuntimeError, match="does not list"):
        play(tmp_path, r"print('one\tworks\t\ntwo\tworks\t')")


def test_a_program_that_crashes_fails(tmp_path):
    with pytest.raises(RuntimeError, match="exit code"):
        play(tmp_path, r"print('one\tworks\t'); raise SystemExit(1)")


class Runs(unittest.TestCase):
    def test_a_run_without_checks_fails(self) -> None:
        self.assertTrue(Outcomes("peer").has_failed())

    def test_a_check_that_breaks_in_a_thread_fails(self) -> None:
        outcomes = Outcomes("peer")
        outcomes.attempt("good", 1, lambda _: None)
        with ThreadPoolExecutor() as pool:
            pool.submit(outcomes.attempt, "broken", 1, mock.Mock(side_effect=KeyError))
        self.assertTrue(outcomes.has_failed())
