"""franz-go (kgo and kadm) behind the flows' interface, through its helper program."""

from clients.kafka.adapters.bridge import BridgeAdapter
from harness import install


class FranzGoAdapter(BridgeAdapter):
    """The helper does everything."""

    name = "franz-go"
    command = (install.go_program("franz-go"),)


def open_adapter(bootstrap, work):
    """The adapter of this client."""
    return FranzGoAdapter(bootstrap, work)
