"""No run passes without having checked something."""

import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

import pytest

from harness import install, rabbitmq, suite
from harness.lab import PEER, Outcomes

pytestmark = pytest.mark.ci


def passes(printed: str, *arguments: str) -> bool:
    """Runs a suite whose only program prints this, without any broker."""
    program = suite.Program("a client", lambda: [sys.executable, "-c", f"print(end={printed!r})"], "amqp", "amqp")
    checks = suite.Suite("test", {"client": program}, lambda: None, lambda *_: {}, ("another client", lambda _: None), "")
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (work / "test" / "peers").mkdir(parents=True)
        stack.enter_context(mock.patch.object(install, "RUNS", work))
        stack.enter_context(mock.patch.object(rabbitmq, "isolate"))
        stack.enter_context(mock.patch.object(suite, "on_walser", lambda _, check, __: check(mock.Mock(ports={}, work=work))))
        stack.enter_context(mock.patch.object(sys, "argv", ["run.py", *arguments]))
        try:
            checks.main("")
        except SystemExit as end:
            return not end.code
    raise AssertionError("the suite has no exit code")


class Suites(unittest.TestCase):
    def test_scenarios_decide(self) -> None:
        self.assertTrue(passes("one\tworks\t\n", "--nodes=1"))
        self.assertFalse(passes("one\tworks\tit does not\n", "--nodes=1"))
        self.assertTrue(passes("one\tworks\tthe peer differs\n", f"--nodes={PEER}"))

    def test_a_program_that_prints_nothing_fails(self) -> None:
        self.assertFalse(passes("", "--nodes=1"))
        self.assertFalse(passes("", f"--nodes={PEER}"))

    def test_a_choice_of_nothing_fails(self) -> None:
        self.assertFalse(passes("", "--nodes=1", "--check=unknown"))
        self.assertFalse(passes("one\tworks\t\n", "--nodes=1", "--check=failover"))


class Runs(unittest.TestCase):
    def test_a_run_without_checks_fails(self) -> None:
        self.assertTrue(Outcomes("peer").has_failed())

    def test_a_check_that_breaks_in_a_thread_fails(self) -> None:
        outcomes = Outcomes("peer")
        outcomes.attempt("good", 1, lambda _: None)
        with ThreadPoolExecutor() as pool:
            pool.submit(outcomes.attempt, "broken", 1, mock.Mock(side_effect=KeyError))
        self.assertTrue(outcomes.has_failed())
