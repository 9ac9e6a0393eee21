"""segmentio/kafka-go behind the flows' interface, through its helper program."""

import re

from clients.kafka.adapters.bridge import BridgeAdapter
from harness import install

# Clients whose lz4 frames have block checksums.
BLOCK_CHECKSUMS = re.compile(r"\.(aiokafka|rskafka)\..*codec-lz4$")


class KafkaGoAdapter(BridgeAdapter):
    """The helper does everything."""

    name = "kafka-go"
    command = (install.go_program("kafka-go"),)
    # Its group members cannot be static, but its low-level Client can set an instance id.
    has_static_members = False

    def read_all(self, topics, count_each):
        # See `flows.table.LEFT_OUT`.
        readable = [topic for topic in topics if not BLOCK_CHECKSUMS.search(topic)]
        return super().read_all(readable, count_each)


def open_adapter(bootstrap, work):
    """The adapter of this client."""
    return KafkaGoAdapter(bootstrap, work)
