"""What a scenario works with: names of its own, and clients that go to the nodes in turn."""

import itertools
import json
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPConnection
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.error import SchemaRegistryError

from harness.lab import PASSWORD, PATIENCE_SECONDS, Lab, expect, until

Json = dict[str, Any]
Check = Callable[["Scene"], None]


def scenario(check: Check) -> Check:
    """Marks a function for `harness.cases.scenarios_in`."""
    return check


def avro(*fields: Json, name: str = "Order") -> str:
    """A record with the int `a` and these fields."""
    return json.dumps({"type": "record", "name": name, "fields": [{"name": "a", "type": "int"}, *fields]})


def framed(schema_id: int, payload: bytes = b"\x0a") -> bytes:
    """A key or value with an id. The default payload is `a` = 5 in Avro."""
    return b"\0" + schema_id.to_bytes(4, "big") + payload


@contextmanager
def refused(code: int) -> Iterator[None]:
    """The Python client has to raise the registry's error with this code."""
    try:
        yield
    except SchemaRegistryError as error:
        expect(f"the code of {error}", error.error_code, code)
    else:
        raise RuntimeError(f"expected the error {code}, found a success")


@dataclass(frozen=True)
class Http:
    """A plain client of one node. A request is `METHOD PATH`, and it is sent once."""

    address: str
    base: str
    user: str = ""
    password: str = PASSWORD

    def of(self, user: str, password: str = PASSWORD) -> Http:
        """The same client with another login."""
        return replace(self, user=user, password=password)

    def ask(self, line: str, body: Json | None = None) -> tuple[int, Any]:
        """The status and the JSON of the answer."""
        method, _, path = line.partition(" ")
        headers = {"Content-Type": "application/json"}
        if self.user:
            headers["Authorization"] = "Basic " + b64encode(f"{self.user}:{self.password}".encode()).decode()
        with closing(HTTPConnection(self.address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, self.base + path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    def __call__(self, line: str, body: Json | None = None) -> Any:
        """The JSON of a request that has to succeed."""
        status, answer = self.ask(line, body)
        expect(f"the answer to {line}", "ok" if status in (200, 201, 204) else f"{status} {answer}", "ok")
        return answer

    def register(self, subject: str, schema: str, schema_type: str = "AVRO") -> int:
        """Returns the id."""
        return int(self(f"POST /subjects/{subject}/versions", {"schema": schema, "schemaType": schema_type})["id"])


class Scene:
    """One scenario. `topic` and `subject` belong to it alone."""

    def __init__(self, lab: Lab, name: str, cleanup: ExitStack) -> None:
        self.lab, self.cleanup, self.topic, self.subject = lab, cleanup, name, f"{name}-value"
        self.registries = [Http(it, "/registry", lab.login.get("WALSER_USER", "")) for it in lab.http]
        self._turns = itertools.cycle(self.registries)

    @property
    def registry(self) -> Http:
        """The registry at the next node."""
        return next(self._turns)

    @property
    def api(self) -> Http:
        """Walser's own API at the next node."""
        return replace(self.registry, base="/api/v1")

    def client(self, settings: Json | None = None) -> Any:
        """Confluent's client at the next node. Its caches are empty, and it repeats no request."""
        url = f"http://{self.registry.address}/registry"
        return self.cleanup.enter_context(SchemaRegistryClient({"url": url, "max.retries": 0} | (settings or {})))

    def create(self, *settings: str, topic: str = "") -> None:
        """Creates the topic with a partition for each node, and waits until all nodes know it."""
        topic, configs = topic or self.topic, [f"--config={it}" for it in settings]
        self.lab.walser("topic", "create", topic, f"--partitions={len(self.registries)}", *configs)
        until("the topic", lambda: all(self.api.ask(f"GET /topics/{topic}")[0] == 200 for _ in self.registries))

    def producer(self, settings: Json | None = None) -> Any:
        """A producer of librdkafka."""
        return Producer({"bootstrap.servers": self.lab.brokers.bootstrap, "log_level": 0} | (settings or {}))

    def send(self, producer: Any, value: bytes | None, partition: int = 0, **more: Any) -> str:
        """Produces a record and waits. Returns `ok` or the name of the error."""
        outcomes: list[str] = []
        producer.produce(self.topic, value, partition=partition, **more,
                         on_delivery=lambda error, _: outcomes.append(error.name() if error else "ok"))
        producer.flush(PATIENCE_SECONDS)
        return outcomes[0] if outcomes else "no answer"

    def produce(self, values: Sequence[bytes | None], **more: Any) -> None:
        """Appends to partition 0."""
        producer = self.producer()
        expect("the deliveries", [self.send(producer, it, **more) for it in values], ["ok"] * len(values))

    def consume(self, count: int) -> list[Any]:
        """The first messages of partition 0."""
        settings = {"bootstrap.servers": self.lab.brokers.bootstrap, "group.id": self.topic, "enable.auto.commit": False}
        with closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition(self.topic, 0, 0)])
            messages = list(consumer.consume(count, PATIENCE_SECONDS))
        expect("the errors of the messages", [it.error() for it in messages], [None] * count)
        return messages

    def records(self, query: str = "", api: Http | None = None) -> list[Json]:
        """The topic's records, as the API shows them."""
        return list((api or self.api)(f"GET /topics/{self.topic}/records?from=start&limit=500&budget_ms=10000{query}")["records"])

    def decoded(self, query: str = "") -> list[Any]:
        """The values as the API decodes them, or else its complaints."""
        return [it.get("value_decoded", it.get("value_schema_error")) for it in self.records(query)]
