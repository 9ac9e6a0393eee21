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
