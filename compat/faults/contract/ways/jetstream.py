"""The way of JetStream, with nats-py. `streams.py` creates the stream and the consumer of each lane."""

import time

from nats.errors import Error
from nats.js.errors import APIError

from faults.contract import history
from faults.contract.lane import ANSWER_SECONDS, POLL_SECONDS, Adapter, Lane, Message
from faults.contract.ways.subjects import Link, do

MESSAGE_ID = "Nats-Msg-Id"
MESSAGE_TOO_LARGE = 10054


class Pull(Adapter):
    """Publishes with an id until the stream answers. A durable pull consumer waits for the confirmation of each acknowledgement."""

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.writer, self.reader = Link(lane, self.outbox.route), Link(lane, self.inbox.route)

    def write(self, host: str) -> None:
        for message in self.outbox.messages():
            if self.publish(message):
                self.outbox.acknowledged()
            else:
                self.outbox.refused()

    def publish(self, message: Message) -> bool:
        """Returns whether the stream has stored the message. Only its size is a final refusal, and all else is tried again."""
        while True:
            host = self.outbox.route.host
            try:
                jetstream = self.writer.connected().jetstream()
                do(jetstream.publish(f"{self.name}.key", message.sized(), ANSWER_SECONDS, headers={MESSAGE_ID: message.body}))
                return True
            except (OSError, Error) as error:
                if isinstance(error, APIError) and error.err_code == MESSAGE_TOO_LARGE:
                    return False
                self.lane.note(history.ERROR, f"publish at {host}: {error!r} {error}")
                self.outbox.route.fail(host)
            time.sleep(POLL_SECONDS)

    def read(self, host: str) -> None:
        try:
            nats = self.reader.connected()
            consumer = do(nats.jetstream().pull_subscribe_bind(self.name, self.name))
            self.inbox.opened()
            while self.inbox.stays(host):
                if not nats.is_connected:
                    raise ConnectionError("the connection has ended")
                try:
                    [delivery] = do(consumer.fetch(1, POLL_SECONDS))
                except TimeoutError:
                    continue

                self.inbox.identified(delivery.data, (delivery.headers or {}).get(MESSAGE_ID))
                self.inbox.got(delivery.data, str(delivery.metadata.sequence.stream))
                do(delivery.ack_sync(ANSWER_SECONDS))
                self.inbox.settled(delivery.data)
        finally:
            self.reader.close()
