"""confluent-kafka-go (librdkafka from Go) behind the flows' interface, through its helper program.

Version 2 and, as the variant "1.9", the last before it.
"""

from clients.kafka.adapters.bridge import BridgeAdapter
from harness import install


class ConfluentGoAdapter(BridgeAdapter):
    """The helper does everything."""

    name = "confluent-kafka-go"
    reconnects = True
    command = (install.go_program("confluent-kafka-go"),)


class OldConfluentGoAdapter(ConfluentGoAdapter):
    """The same sources, compiled with version 1.9."""

    command = (install.go_program("confluent-kafka-go-1.9"),)


def open_adapter(bootstrap, work, variant=None):
    """The adapter of this client."""
    return (OldConfluentGoAdapter if variant == "1.9" else ConfluentGoAdapter)(bootstrap, work)
