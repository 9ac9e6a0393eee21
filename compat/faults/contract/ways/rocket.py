"""The way of RocketMQ's gRPC protocol, with its Python client."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import rocketmq
from rocketmq.v5.client.connection import RpcClient

from faults.contract import logins
from faults.contract.lane import ANSWER_SECONDS, Adapter

INVISIBLE_SECONDS = 10
# The client's `ack_async` does not return its answer.
ACKNOWLEDGING = ThreadPoolExecutor(8)


class RollBack(rocketmq.TransactionChecker):
    """Only forbidden messages are transactional."""

    def check(self, _: Any) -> Any:
        """Answers the broker's question about an open transaction."""
        return rocketmq.TransactionResolution.ROLLBACK


def settings(host: str) -> Any:
    """With the login of this thread."""
    # If a route arrives at once, the client opens its stream on the calling thread, which then needs the client's event loop.
    asyncio.set_event_loop(RpcClient().get_channel_io_loop())
    return rocketmq.ClientConfiguration(f"{host}:8081", rocketmq.Credentials(*logins.own()), request_timeout=ANSWER_SECONDS)


@contextmanager
def started(client: Any) -> Iterator[Any]:
    """Does not wait for the end of a client, which takes long if its node is gone."""
    client.startup()
    try:
        yield client
    finally:
        threading.Thread(target=client.shutdown, daemon=True).start()


class Grpc(Adapter):
    """A producer and a simple consumer."""

    def write(self, host: str) -> None:
        with started(rocketmq.Producer(settings(host), [self.name], RollBack())) as producer:
            for message in self.outbox.messages(host):
                sent = rocketmq.Message()
                sent.topic, sent.body = self.name, message.body.encode()
                if message.is_forbidden:
                    self.outbox.refused()
                    transaction = producer.begin_transaction()
                    producer.send(sent, transaction)
                    transaction.rollback()
                else:
                    producer.send(sent)
                    self.outbox.acknowledged()

    def read(self, host: str) -> None:
        everything = {self.name: rocketmq.FilterExpression()}
        with started(rocketmq.SimpleConsumer(settings(host), self.name, everything, await_duration=1)) as consumer:
            self.inbox.opened()
            while self.inbox.stays(host):
                messages = consumer.receive(16, INVISIBLE_SECONDS) or ()
                for message in messages:
                    # The client repeats a failed send, and shows no offsets. Walser's handles begin with partition and offset.
                    self.inbox.got(message.body, ":".join(message.receipt_handle.split("-")[:2]))
                    self.inbox.identified(message.body, message.message_id)
                for message, _ in zip(messages, ACKNOWLEDGING.map(consumer.ack, messages), strict=True):
                    self.inbox.settled(message.body)
