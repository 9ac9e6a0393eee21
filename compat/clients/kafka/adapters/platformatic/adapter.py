"""@platformatic/kafka (Node) behind the flows' interface, through `bridge.mjs`.

It has no assignment by hand: everything is read in a group, alone in it where the flow wants a plain read.
"""

from pathlib import Path

from clients.kafka.adapters.bridge import BridgeAdapter
from harness import install


class PlatformaticAdapter(BridgeAdapter):
    """The helper does everything."""

    name = "platformatic"
    command = ("node", Path(__file__).resolve().parent / "bridge.mjs", install.PLATFORMATIC.directory)
    eager = None
    reconnects = True


def open_adapter(bootstrap, work):
    """The adapter of this client."""
    return PlatformaticAdapter(bootstrap, work)
