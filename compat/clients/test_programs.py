"""Kafka Streams, Connect, MirrorMaker 2 and other applications, while processes are killed."""

from pytest import mark

from harness.cases import THREE, cases

pytestmark = [mark.slow, mark.java]
PARTS = ("streams-classic", "streams", "connect", "connect-exactly-once", "mirror", "verifiable-classic", "verifiable", "delay",
         "dead-letters")


@cases(dict.fromkeys(PARTS, THREE))
def test_programs(script, check, nodes):
    assert script("clients/programs/run.py", f"{check} --nodes {nodes}") == 0
