"""Walser imports the log directory of a real Kafka, and serves the same data."""

from pytest import mark

pytestmark = [mark.slow, mark.java]


def test_importing(script):
    assert script("peers/importing/run.py") == 0
