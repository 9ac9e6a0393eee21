"""Clusters of real processes under faults.

The simulation tries many more orders of faults, so these runs need only cover real clients and kernels.
"""

from pytest import mark, param

pytestmark = [mark.slow, mark.root]


@mark.parametrize("line", [
    param("--minutes 20 --rate 100 --join all", id="plain-nodes3"),
    param("--minutes 20 --rate 100 --join first --tiered", id="tiered-nodes3"),
    param("--minutes 30 --rate 100 --join first --nodes 5 --tls", id="tls-nodes5"),
    param("--minutes 10 --rate 100 --join all --grow-to 6", id="growing-nodes6"),
])
def test_chaos(script, line):
    assert script("faults/chaos/run.py", line) == 0


@mark.parametrize("fault", ["lost-partition", "changed-replica", "changed-ack", "changed-read", "changed-outcome", "returned-key",
                            "doubled-leg", "no-heal"])
def test_a_planted_fault_is_found(script, fault):
    assert script("faults/chaos/run.py", f"--minutes 0.2 --only kill --plant {fault}") == 0
