"""The scene of a scenario with single frames, and the list of those scenarios."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from clients.stomp.frames import Client, Headers
from harness import scenarios


class Scene(scenarios.Scene):
    """A scene whose connections have one version of STOMP."""

    def __init__(self, version: str, title: str, cleanup: ExitStack) -> None:
        # A dot would split the name in a topic.
        super().__init__(title.replace(".", ""), cleanup)
        self.version, self.queue, self.topic = version, f"/queue/{self.name}", f"/topic/{self.name}"

    def dial(self) -> Client:
        """A connection that has sent nothing."""
        client = Client(self.port(), self.version)
        self.cleanup.callback(client.close)
        return client

    def connect(self) -> Client:
        """A connection that the server has accepted."""
        client = self.dial()
        client.hello()
        client.wait("CONNECTED")
        return client

    def subscriber(self, destination: str = "", ack: str = "auto", headers: Headers | None = None) -> Client:
        """A connection that has subscribed, by default to the scene's queue."""
        client = self.connect()
        client.subscribe(destination or self.queue, ack, headers)
        return client

    def send(self, *bodies: str, to: str = "", headers: Headers | None = None) -> None:
        """Sends from a new connection, and waits for the receipts."""
        client = self.connect()
        for body in bodies:
            client.ask("SEND", {"destination": to or self.queue} | (headers or {}), body.encode())
        client.disconnect()


Check = Callable[[Scene], None]
ALL: dict[str, tuple[Check, Callable[[str, ExitStack], Scene]]] = {}


def versions(*numbers: str) -> Callable[[Check], Check]:
    """Registers a scenario for each of these versions."""
    def register(check: Check) -> Check:
        ALL.update({f"{check.__name__}-{it}": (check, partial(Scene, it)) for it in numbers})
        return check

    return register


every_version = versions("1.0", "1.1", "1.2")
since_1_1 = versions("1.1", "1.2")
newest = versions("1.2")
