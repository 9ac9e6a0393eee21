"""Random JetStream programs get the same answers from Walser and from nats-server."""

from pytest import mark


@mark.go
@mark.slow
def test_jetstream_programs(script, binary):
    assert script("peers/jetstream/run.py") == 0
