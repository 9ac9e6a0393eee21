"""The comparison of histories finds a planted fault for each of its rules, and nothing else."""

import pytest

from harness import history

pytestmark = pytest.mark.ci
ACKNOWLEDGED = [("a", 0), ("b", None), ("c", None)]


@pytest.mark.parametrize(("stored", "wanted"), [
    ([("a", 0), ("b", 1), ("c", 5)], {}),
    ([("a", 0), ("c", 2)], {"lost": ["b"]}),
    ([], {"lost": ["a", "b", "c"]}),
    ([("a", 0), ("b", 1), ("c", 2), ("b", 3)], {"doubled": ["b"]}),
    ([("a", 0), ("x", 1), ("b", 2), ("c", 3)], {"unacknowledged": ["x"]}),
    ([("a", 1), ("b", 2), ("c", 3)], {"moved": ["a"]}),
    ([("a", 0), ("c", 1), ("b", 2)], {"reordered": ["b", "c"]}),
], ids=["correct", "lost", "empty", "doubled", "unacknowledged", "moved", "reordered"])
def test_findings(stored, wanted):
    findings = history.compare(ACKNOWLEDGED, stored)._asdict()
    assert {rule: records for rule, records in findings.items() if records} == wanted


def test_a_record_that_nobody_sent_is_listed_once():
    assert history.unexpected("ab", "axbx") == ["x"]


def test_a_repetition_is_not_out_of_order():
    assert history.reordered("abc", "abaxc") == []


def test_a_missed_fault_and_a_false_alarm_fail_the_proof():
    found = {"a gap": history.Trial("lost", {"lost"})}
    assert history.prove_rules([], found) == 1
    with pytest.raises(AssertionError, match="healthy"):
        history.prove_rules(["lost"], found)
    with pytest.raises(AssertionError, match="a gap"):
        history.prove_rules([], {"a gap": history.Trial("lost", {"doubled"})})


@pytest.mark.parametrize("healthy", ["b", "a a"])
def test_a_fault_needs_exactly_one_place(healthy):
    with pytest.raises(AssertionError, match="occurs"):
        history.plant(healthy, "a", "x")
