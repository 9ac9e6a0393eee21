"""The JetStream tests of nats.go, against Walser."""

import pytest

from clients.jetstream.go_tests import SUITES, judge

MIXED = """
--- FAIL: TestA (0.1s)
    --- PASS: TestA/good (0.0s)
    --- FAIL: TestA/bad (0.0s)
"""


@pytest.mark.go
@pytest.mark.slow
@pytest.mark.parametrize("suite", SUITES)
def test_nats_go(script, binary, suite):
    assert script("clients/jetstream/go_tests.py", f"--suite {suite}") == 0


@pytest.mark.parametrize(("output", "expected", "problems"), [
    (MIXED, ["TestA"], []),
    (MIXED, ["TestA/bad", "TestAB"], []),
    (MIXED, [], ["TestA/bad failed"]),
    (MIXED, ["TestA/good"], ["TestA/bad failed", "TestA/good is listed, but did not fail"]),
    ("--- PASS: TestA (0.1s)", ["TestA"], ["TestA is listed, but did not fail"]),
    (f"{MIXED}panic: nil", ["TestA/bad"], ["it panicked or timed out"]),
    ("", [], ["it panicked or timed out"]),
], ids=["listed", "subtest-listed", "unlisted", "wrong-subtest", "unexpected-pass", "panic", "no-verdict"])
def test_verdicts(output, expected, problems):
    assert judge("TestA", output, expected).problems == problems
