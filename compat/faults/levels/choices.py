"""The choices that are compared. It imports no client."""

from typing import NamedTuple


class Choice(NamedTuple):
    """The settings of a writer, a topic and a reader."""

    title: str
    acks: str = "all"
    is_idempotent: bool = False
    commits_first: bool = False
    has_inbox: bool = False
    topic: tuple[tuple[str, str], ...] = ()


AVAILABLE = (("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true"))
# By the name of their topic and group.
CHOICES = {
    "at-most-once": Choice("at most once", acks="0", commits_first=True),
    "leader": Choice("at least once, `acks=1`", acks="1"),
    "at-least-once": Choice("at least once"),
    "once": Choice("an effect once", is_idempotent=True, has_inbox=True),
    "available": Choice("at least once, available", topic=AVAILABLE),
}
