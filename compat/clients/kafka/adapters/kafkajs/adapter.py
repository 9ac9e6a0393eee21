"""kafkajs (Node) behind the flows' interface, through `bridge.js`.

kafkajs has no manual assignment, so a plain read uses a group with one member. It is idempotent only with one request
in flight, so its pump writes records one by one.
"""

from pathlib import Path

from clients.kafka.adapters.bridge import BridgeAdapter
from harness import install


class KafkaJsAdapter(BridgeAdapter):
    """The helper does everything."""

    name = "kafkajs"
    command = ("node", Path(__file__).resolve().parent / "bridge.js", install.KAFKAJS.directory)
    lines_codec = "gzip"
    eager = None
    cooperative = None
    # kafkajs has no instance ids, so its member is removed because it sends no heartbeats.
    has_static_members = False
    fenced_code = "UNKNOWN_MEMBER_ID"

    def offset_at(self, topic, time_ms):
        # For a time after the last record kafkajs returns the end offset instead of nothing.
        offset = super().offset_at(topic, time_ms)
        return None if offset < 0 or offset == self.ends(topic)[1] else offset


def open_adapter(bootstrap, work):
    """The adapter of this client."""
    return KafkaJsAdapter(bootstrap, work)
