"""Single calls through the official gRPC stub, for what no client's API offers."""

import hmac
import itertools
import queue
import time
import uuid
from typing import Any

import grpc
from rocketmq.grpc_protocol import service_pb2, service_pb2_grpc

from clients.rocketmq.lab import PATIENCE_SECONDS, expect, until

OK, COMMIT, ROLLBACK, TRANSACTION, SQL = 20000, 1, 2, 4, 2
ENDPOINTS = {"scheme": 3, "addresses": [{"host": "behind.nat.invalid", "port": 1234}]}


def ms(time_ms: int) -> dict[str, int]:
    """A duration or a time."""
    return {"seconds": time_ms // 1000, "nanos": time_ms % 1000 * 10**6}


def bodies(messages: list[Any]) -> list[str]:
    """The bodies as texts."""
    return [message.body.decode() for message in messages]


class Stub:
    """One client with one topic. Its group has the same name unless that is changed."""

    def __init__(self, address: str, topic: str) -> None:
        # Each has a connection of its own. The deletion of a user closes every connection that the user has used.
        options = [("grpc.max_receive_message_length", -1), ("grpc.max_reconnect_backoff_ms", 200),
                   ("grpc.use_local_subchannel_pool", 1)]
        self.stub = service_pb2_grpc.MessagingServiceStub(grpc.insecure_channel(address, options))
        self.topic, self.group, self.keys = {"name": topic}, {"name": topic}, ("", "")
        self.client, self.date = str(uuid.uuid4()), time.strftime("%Y%m%dT%H%M%SZ")

    def invoke(self, method: str, request: Any) -> Any:
        """A signed call."""
        signature = hmac.new(self.keys[1].encode(), self.date.encode(), "sha1").hexdigest()
        signed = f"MQv2-HMAC-SHA1 Credential={self.keys[0]}, SignedHeaders=x-mq-date-time, Signature={signature}"
        metadata = [("x-mq-client-id", self.client), ("x-mq-date-time", self.date), ("authorization", signed)]
        return getattr(self.stub, method)(request, metadata=metadata, timeout=PATIENCE_SECONDS, wait_for_ready=True)

    def call(self, method: str, code: int | None = OK, **fields: Any) -> Any:
        """Fills in topic, group and queue, and checks the status. A stream becomes a list."""
        kind = getattr(service_pb2, f"{method}Request")
        usual = {"topic": self.topic, "group": self.group, "message_queue": {"topic": self.topic}, "endpoints": ENDPOINTS}
        fields = {name: it for name, it in usual.items() if name in kind.DESCRIPTOR.fields_by_name} | fields
        answer = self.invoke(method, kind(**fields))
        answer = answer if hasattr(answer, "status") else list(answer)
        status = (answer[0] if isinstance(answer, list) else answer).status
        expect(f"{method} ({status.message})", status.code, code or status.code)
        return answer

    def send(self, body: str, code: int = OK, properties: dict[str, str] | None = None, **system: Any) -> Any:
        """Returns the entry of the answer."""
        message = {"topic": self.topic, "body": body.encode(), "user_properties": properties,
                   "system_properties": {"message_id": uuid.uuid4().hex} | system}
        return next(iter(self.call("SendMessage", code, messages=[message]).entries), None)

    def end(self, sent: Any, resolution: int, code: int = OK) -> None:
        """Ends a transaction."""
        self.call("EndTransaction", code, message_id=sent.message_id, transaction_id=sent.transaction_id,
                  resolution=resolution)

    def poll(self, **fields: Any) -> list[Any]:
        """One receive."""
        usual = {"batch_size": 32, "invisible_duration": ms(3_600_000), "long_polling_timeout": ms(300)}
        frames = self.call("ReceiveMessage", None, **usual | fields)
        expect(f"success of a receive ({frames[0].status})", frames[0].status.code in (OK, 40401), True)
        return [frame.message for frame in frames if frame.HasField("message")]

    def take(self, count: int, **fields: Any) -> list[Any]:
        """Receives until it has at least so many messages."""
        messages: list[Any] = []
        while len(messages) < count:
            messages += until(f"message {len(messages) + 1} of {self.topic}", lambda: self.poll(**fields))
        return messages

    def ack(self, messages: list[Any], code: int = OK) -> None:
        """Acknowledges messages in one call."""
        systems = [message.system_properties for message in messages]
        self.call("AckMessage", code,
                  entries=[{"message_id": it.message_id, "receipt_handle": it.receipt_handle} for it in systems])

    def checks(self) -> Any:
        """Registers as a producer, and returns the stream of its checks."""
        reports: queue.Queue[Any] = queue.Queue()
        reports.put(service_pb2.TelemetryCommand(settings={"publishing": {"topics": [self.topic]}}))
        commands = self.invoke("Telemetry", iter(reports.get, None))
        # A producer that has sent before may be asked before it gets its settings.
        every = itertools.chain([next(commands)], commands)
        return (it for it in every if not it.HasField("settings"))
