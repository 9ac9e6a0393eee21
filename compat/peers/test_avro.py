"""Our verdicts on random pairs of schemas equal Apache Avro's. `--pairs` and `--seed` choose the pairs."""

from pytest import mark

from peers.avro import comparison

pytestmark = [mark.slow, mark.cargo, mark.java]


def test_avro(pytestconfig):
    pairs = pytestconfig.getoption("pairs")
    assert pairs >= 1, "--pairs must be at least 1"

    assert comparison.compare(pairs, pytestconfig.getoption("seed")) == {}
