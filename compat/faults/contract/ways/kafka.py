"""The ways of librdkafka. Its clients find the leaders themselves, so they ignore which node they are told to use."""

import os
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import confluent_kafka as kafka
import walser

from faults.chaos.clients.confluent import PATIENCE
from faults.contract import history, logins
from faults.contract.lane import FAR_MS, HELD_SECONDS, POLL_SECONDS, Adapter, Message
from faults.contract.ways.table import LANES, SESSION_SECONDS

TRANSACTION_SECONDS = 10
DELAY_MS = 1500
# After a pause, the bulk way makes up for at most so long.
BULK_SECONDS_MAX = 20
# The short socket timeouts are for frozen nodes, which a cluster with logins never has. They would also cover SCRAM's key
# derivation, which librdkafka repeats for each connection. On a busy machine all logins would time out together, again and again.
LOGIN_PATIENCE = {key: value for key, value in PATIENCE.items() if not key.startswith("socket.")}


class Group(Adapter):
    """An idempotent producer, and a group that commits what it has read."""

    @property
    def source(self) -> str:
        """The topic that the reader reads."""
        return self.name

    def settings(self, more: dict[str, Any]) -> dict[str, Any]:
        """The settings of one client."""
        login, hosts = logins.own(), self.outbox.route.hosts
        if login.key:
            hosts = [f"{it}:{logins.KAFKA_PORT}" for it in hosts]
            more = more | {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanisms": "SCRAM-SHA-512", "sasl.username": login.user,
                           "sasl.password": logins.PASSWORD}
        return {"bootstrap.servers": ",".join(hosts), **(LOGIN_PATIENCE if login.key else PATIENCE), **more}

    def write(self, host: str) -> None:
        producer = kafka.Producer(self.settings({"enable.idempotence": True, "linger.ms": 2, "request.timeout.ms": 3000,
                                                 "message.timeout.ms": HELD_SECONDS * 1000, "batch.size": 16_000}))
        for message in self.outbox.messages():
            errors: list[Any] = []
            for record in self.records(message):
                producer.produce(self.name, key="key", on_delivery=lambda error, _, to=errors: to.append(error), **record)
            producer.flush()
            error = next(filter(None, errors), None)
            if error is None:
                self.stored(message)
            elif error.code() == kafka.KafkaError.MSG_SIZE_TOO_LARGE:
                self.outbox.refused()
            else:
                raise kafka.KafkaException(error)

    def records(self, message: Message) -> list[dict[str, Any]]:
        """What to produce for a message."""
        return [{"value": message.sized()}]

    def stored(self, message: Message) -> None:
        """Gives the verdict on a message that the broker has stored."""
        self.outbox.acknowledged()

    def read(self, host: str) -> None:
        settings = {"group.id": self.name, "group.instance.id": "reader", "auto.offset.reset": "earliest",
                    "enable.auto.commit": False, "session.timeout.ms": SESSION_SECONDS * 1000, "heartbeat.interval.ms": 1000,
                    "fetch.wait.max.ms": 1000, "fetch.error.backoff.ms": 100}
        with closing(kafka.Consumer(self.settings(settings))) as consumer:
            consumer.subscribe([self.source])
            self.inbox.opened()
            while self.inbox.stays():
                records = [it for it in consumer.consume(5000, POLL_SECONDS) if self.is_record(it)]
                bodies = list(self.receive(records))
                if records and self.commit(consumer):
                    for body in bodies:
                        self.inbox.settled(body)

    def is_record(self, record: Any) -> bool:
        """Leaves out the errors after which a consumer goes on."""
        if record.error() and (record.error().fatal() or "AUTHORIZATION" in record.error().name()):
            raise kafka.KafkaException(record.error())
        return not record.error()

    def receive(self, records: list[Any]) -> Iterator[bytes]:
        """Reports the messages in these records, and yields their bodies."""
        for record in records:
            self.inbox.got(record.value() or b"", f"{record.partition()}:{record.offset()}")
            self.identify(record)
            yield record.value() or b""

    def identify(self, record: Any) -> None:
        """Reports the id of a record. A letter has to have that of the record that it names."""
        offset = dict(record.headers() or ()).get("__dlq.errors.offset") or record.offset()
        self.inbox.identified(record.value() or b"", walser.message_id(record), "-" if self.lane.way.is_once else str(int(offset)))

    @staticmethod
    def commit(consumer: Any) -> bool:
        """Whether the coordinator has confirmed the commit."""
        try:
            return not any(it.error for it in consumer.commit(asynchronous=False))
        except kafka.KafkaException:
            return False


class Transaction(Group):
    """A transaction for each message. The group reads only what is committed."""

    def write(self, host: str) -> None:
        producer = kafka.Producer(self.settings({"transactional.id": self.name, "request.timeout.ms": 3000, "linger.ms": 0,
                                                 "transaction.timeout.ms": TRANSACTION_SECONDS * 1000}))
        producer.init_transactions(TRANSACTION_SECONDS)
        for message in self.outbox.messages():
            producer.begin_transaction()
            producer.produce(self.name, message.body, "key")
            if message.is_forbidden:
                producer.flush(TRANSACTION_SECONDS)
                self.outbox.refused()
                producer.abort_transaction(TRANSACTION_SECONDS)
            else:
                producer.commit_transaction(TRANSACTION_SECONDS)
                self.outbox.acknowledged()


class Share(Group):
    """A share consumer that accepts each record."""

    def batches(self, group: str) -> Iterator[tuple[Any, list[Any]]]:
        """A consumer, with what each poll has returned."""
        consumer = kafka.ShareConsumer(self.settings({"group.id": group, "share.acknowledgement.mode": "explicit"}))
        with closing(consumer):
            consumer.subscribe([self.name])
            while True:
                yield consumer, [it for it in consumer.poll(POLL_SECONDS) if self.is_record(it)]

    def read(self, host: str) -> None:
        self.inbox.opened()
        for consumer, records in self.batches(self.name):
            bodies = list(self.receive(records))
            for record in records:
                consumer.acknowledge(record, kafka.AcknowledgeType.ACCEPT)
            if records and (results := consumer.commit_sync()) and not any(results.values()):
                for body in bodies:
                    self.inbox.settled(body)
            if not self.inbox.stays():
                return


class DeadLetter(Share):
    """A share consumer rejects the records, and a group reads their letters. It accepts the forbidden ones, which get none."""

    read = Group.read

    @property
    def source(self) -> str:
        return f"dlq.{self.name}"

    def records(self, message: Message) -> list[dict[str, Any]]:
        return [{"value": message.body, "headers": {"accept": "yes"} if message.is_forbidden else {}}]

    def stored(self, message: Message) -> None:
        (self.outbox.refused if message.is_forbidden else self.outbox.acknowledged)()

    def serve(self, host: str) -> None:
        for consumer, records in self.batches(f"{self.name}-jobs"):
            for record in records:
                self.identify(record)
                # The broker may add `walser-reused`, so the header's name matters.
                is_accepted = "accept" in dict(record.headers() or ())
                consumer.acknowledge(record, kafka.AcknowledgeType.ACCEPT if is_accepted else kafka.AcknowledgeType.REJECT)
            if records:
                consumer.commit_sync()


class Delayed(Group):
    """Each record waits in the broker, so that an event always meets some timers."""

    def records(self, message: Message) -> list[dict[str, Any]]:
        return [{"value": message.body, "headers": {"walser-deliver-after": str(FAR_MS if message.is_forbidden else DELAY_MS)}}]

    def stored(self, message: Message) -> None:
        (self.outbox.refused if message.is_forbidden else self.outbox.acknowledged)()


class Bulk(Group):
    """A message is as many records as the rate demands. It counts as delivered when all of them have come."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.rate, self.written = int(os.environ["BULK_RATE"]) / len(LANES), time.monotonic()
        self.seen: dict[bytes, set[bytes]] = defaultdict(set)

    def settings(self, more: dict[str, Any]) -> dict[str, Any]:
        return super().settings(more | ({"compression.type": "lz4"} if "linger.ms" in more else {}))

    def records(self, message: Message) -> list[dict[str, Any]]:
        if message.is_forbidden:
            return [{"value": os.urandom(len(message.sized()))}]
        last, self.written = self.written, time.monotonic()
        parts = 1 + int(self.rate * min(self.written - last, BULK_SECONDS_MAX))
        self.lane.note(history.PARTS, message.number, parts)
        return [{"value": f"{message.body}/{part}/{parts}"} for part in range(parts)]

    def receive(self, records: list[Any]) -> Iterator[bytes]:
        for record in records:
            body, part, parts = record.value().split(b"/")
            self.seen[body].add(part)
            if len(self.seen[body]) == int(parts):
                del self.seen[body]
                self.inbox.got(body, f"{record.partition()}:{record.offset()}")
                self.inbox.identified(body, walser.message_id(record), str(record.offset()))
                yield body
