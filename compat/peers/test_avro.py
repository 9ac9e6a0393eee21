"""Our verdicts on random pairs of schemas equal Apache Avro's."""

from pytest import mark

pytestmark = [mark.slow, mark.cargo, mark.java]


def test_avro(script):
    assert script("peers/avro/run.py") == 0
