"""The way of AMQP 1.0, with Proton."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import proton
from proton.utils import BlockingConnection

from faults.contract import logins
from faults.contract.lane import ANSWER_SECONDS, HELD_SECONDS, POLL_SECONDS, Adapter


@contextmanager
def connected(host: str) -> Iterator[Any]:
    """A connection. Heartbeats end it if its node freezes."""
    connection = BlockingConnection(f"{host}:5672", timeout=ANSWER_SECONDS, heartbeat=ANSWER_SECONDS, user=logins.own().user,
                                    password=logins.PASSWORD, allow_insecure_mechs=True)
    try:
        yield connection
    finally:
        with suppress(proton.ProtonException):
            connection.close()


class Amqp10(Adapter):
    """A sender that waits for each outcome, and a receiver that accepts."""

    def write(self, host: str) -> None:
        with connected(host) as connection:
            def idle(seconds: float) -> None:
                with suppress(proton.Timeout):
                    connection.wait(lambda: False, seconds)

            sender = connection.create_sender(f"/queues/{self.name}")
            for message in self.outbox.messages(host, idle):
                sent = proton.Message(message.sized(), inferred=True, durable=True, ttl=message.lifetime_seconds or 0)
                delivery = sender.send(sent, HELD_SECONDS, error_states=[])
                if delivery.remote_state == proton.Delivery.ACCEPTED:
                    self.outbox.acknowledged()
                elif message.is_forbidden:
                    self.outbox.refused()
                else:
                    raise ConnectionError(f"{delivery.remote_state}: {delivery.remote.condition}")

    def read(self, host: str) -> None:
        with connected(host) as connection:
            receiver = connection.create_receiver(f"/queues/{self.name}", credit=10)
            self.inbox.opened()
            while self.inbox.stays(host):
                with suppress(proton.Timeout):
                    # The body is a view, which is valid only while its message lives.
                    message = receiver.receive(POLL_SECONDS)
                    body = bytes(message.body)
                    self.inbox.got(body)
                    self.inbox.identified(body, message.id or (message.annotations or {}).get("x-message-id"))
                    self.inbox.vouched(message.user_id)
                    receiver.accept()
                    self.inbox.settled(body)
