"""The way of STOMP 1.2, with stomp.py."""

import queue
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import stomp

from faults.contract import logins
from faults.contract.lane import ANSWER_SECONDS, HELD_SECONDS, POLL_SECONDS, Adapter


class Frames(stomp.ConnectionListener):
    """The frames of a connection. `None` stands for its end."""

    def __init__(self) -> None:
        self.all = queue.Queue[Any]()
        self.on_connected = self.on_message = self.on_receipt = self.on_error = self.all.put
        self.on_disconnected = self.on_heartbeat_timeout = lambda: self.all.put(None)

    def next(self, seconds: float) -> Any:
        """Raises `queue.Empty`, or OSError if the connection has ended."""
        frame = self.all.get(timeout=seconds)
        if frame is None or frame.cmd == "ERROR":
            raise ConnectionError(frame and (frame.headers, frame.body))
        return frame


@contextmanager
def connected(host: str) -> Iterator[tuple[Any, Frames]]:
    """A connection. Heartbeats end it if its node freezes."""
    connection = stomp.Connection12([(host, 61613)], heartbeats=(2000, 2000), heart_beat_receive_scale=2, auto_decode=False,
                                    reconnect_attempts_max=1, timeout=HELD_SECONDS)
    frames = Frames()
    connection.set_listener("contract", frames)
    try:
        connection.connect(logins.own().user, logins.PASSWORD)
        frames.next(ANSWER_SECONDS)
        yield connection, frames
        connection.send_frame("DISCONNECT", {"receipt": "end"})
        with suppress(OSError):
            while frames.next(ANSWER_SECONDS).cmd != "RECEIPT":
                pass
    finally:
        connection.transport.disconnect_socket()


class Stomp(Adapter):
    """Sends with receipts, and aborts the transactions of the forbidden messages."""

    def write(self, host: str) -> None:
        with connected(host) as (connection, frames):
            for message in self.outbox.messages(host):
                headers = {"expiration": str(message.lifetime_seconds * 1000)} if message.lifetime_seconds else {}
                if message.is_forbidden:
                    self.outbox.refused()
                    transaction = connection.begin()
                    connection.send(f"/amq/queue/{self.name}", message.body, transaction=transaction)
                    connection.abort(transaction)
                else:
                    connection.send(f"/amq/queue/{self.name}", message.body, headers=headers, receipt=message.body)
                    frames.next(HELD_SECONDS)
                    self.outbox.acknowledged()

    def read(self, host: str) -> None:
        with connected(host) as (connection, frames):
            connection.subscribe(f"/amq/queue/{self.name}", "reader", "client-individual", {"prefetch-count": "10"})
            self.inbox.opened()
            while self.inbox.stays(host):
                with suppress(queue.Empty):
                    frame = frames.next(POLL_SECONDS)
                    self.inbox.got(frame.body)
                    self.inbox.identified(frame.body, frame.headers.get("amqp-message-id"))
                    self.inbox.vouched(frame.headers.get("user-id"))
                    connection.ack(frame.headers["ack"])
                    self.inbox.settled(frame.body)
