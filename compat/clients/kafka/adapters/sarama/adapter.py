"""sarama behind the flows' interface, through its helper program."""

from clients.kafka.adapters.bridge import BridgeAdapter
from harness import install


class SaramaAdapter(BridgeAdapter):
    """The helper does everything."""

    name = "sarama"
    reconnects = True
    command = (install.go_program("sarama"),)


def open_adapter(bootstrap, work):
    """The adapter of this client."""
    return SaramaAdapter(bootstrap, work)
