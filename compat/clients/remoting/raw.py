"""A client of raw frames. A check decides the order of its requests, which a real client leaves to its timers."""

import json
import socket
import struct
from typing import Any, NamedTuple

from clients.remoting import frames
from clients.remoting.frames import NOBODY, OK, Answer, Keys
from harness.lab import expect

# The bits of a pull's `sysFlag`.
COMMITS, MAY_WAIT, HAS_FILTER = 1, 2, 4
# The fields of a delivery before its body.
FIXED = struct.Struct(">I16xqq36xi8xI")


class Message(NamedTuple):
    """A delivery. `position` names it when it is sent back."""

    body: str
    offset: int
    position: int
    failures: int
    properties: dict[str, str]


def messages(answer: Answer) -> list[Message]:
    """The deliveries in an answer."""
    found, rest = [], answer.body
    while rest:
        size, offset, position, failures, length = FIXED.unpack_from(rest)
        body, tail, rest = rest[FIXED.size:][:length], rest[FIXED.size + length:size], rest[size:]
        # The topic and the length of the properties come first.
        pairs = [it.partition("\1") for it in tail[1 + tail[0] + 2:].decode().split("\2") if it]
        found.append(Message(body.decode(), offset, position, failures, {name: value for name, _, value in pairs}))
    return found


def bodies(answer: Answer) -> list[str]:
    """The bodies in an answer, which has to be a success."""
    expect(f"the code of the answer ({answer.remark})", answer.code, OK)
    return [it.body for it in messages(answer)]


def step(answer: Answer) -> tuple[int, int]:
    """The code of a pull's answer, and the offset that the client goes on from."""
    return answer.code, int(answer.fields.get("nextBeginOffset", -1))


class Client:
    """One connection. Its requests are about `group` and the first queue of `topic`, unless their fields name others."""

    def __init__(self, address: str, name: str, keys: Keys = NOBODY, language: str = "JAVA", version: int = 413) -> None:
        self.topic = self.group = name
        self.keys, self.head = keys, {"language": language, "version": version}
        self.socket = frames.connect(address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.id = f"raw@{self.socket.getsockname()[1]}"
        self.answers: dict[int, Answer] = {}
        self._number = 0

    def post(self, code: int, body: bytes = b"", **fields: Any) -> int:
        """Sends a request, and returns its number."""
        self._number += 1
        usual = {"topic": self.topic, "consumerGroup": self.group, "group": self.group, "queueId": 0}
        self.socket.sendall(frames.request(code, usual | fields, body, self.keys, opaque=self._number, **self.head))
        return self._number

    def answer(self, number: int) -> Answer:
        """Waits for the answer to a request."""
        while number not in self.answers:
            answer = frames.read(self.socket)
            self.answers[answer.number] = answer
        return self.answers[number]

    def ask(self, code: int, body: bytes = b"", **fields: Any) -> Answer:
        """Sends a request, and waits for its answer."""
        return self.answer(self.post(code, body, **fields))

    def do(self, code: int, body: bytes = b"", **fields: Any) -> Answer:
        """A request that has to succeed."""
        answer = self.ask(code, body, **fields)
        expect(f"the code for request {code} ({answer.remark})", answer.code, OK)
        return answer

    def catch_up(self) -> None:
        """Returns once the broker has begun all earlier requests, and has answered those that wait for nothing."""
        # The broker answers a route at once, so the first can overtake the requests that arrive with it.
        for _ in range(2):
            self.ask(frames.ROUTE)

    def offer(self, body: str, properties: dict[str, str], **fields: Any) -> Answer:
        """Tries to send a message."""
        text = "".join(f"{name}\1{value}\2" for name, value in properties.items())
        return self.ask(frames.SEND, body.encode(), **frames.send_fields(self.topic) | {"properties": text} | fields)

    def send(self, *texts: str, **properties: str) -> None:
        """Sends messages."""
        for text in texts:
            answer = self.offer(text, properties)
            expect(f"the code of a send ({answer.remark})", answer.code, OK)

    def heartbeat(self, expression: str = "*", kind: str = "TAG", version: int = 1) -> None:
        """Joins the group with a subscription to the topic."""
        subscription = {"topic": self.topic, "subString": expression, "expressionType": kind, "subVersion": version}
        group = {"groupName": self.group, "subscriptionDataSet": [subscription]}
        self.do(frames.HEARTBEAT, json.dumps({"clientID": self.id, "consumerDataSet": [group]}).encode())

    def lock(self) -> None:
        """Locks the queue, as an ordered consumer does."""
        queues = [{"topic": self.topic, "brokerName": "walser", "queueId": 0}]
        answer = self.do(frames.LOCK, json.dumps({"consumerGroup": self.group, "clientId": self.id, "mqSet": queues}).encode())
        expect("the locked queues", json.loads(answer.body)["lockOKMQSet"], queues)

    def post_pull(self, offset: int, flag: int = HAS_FILTER, **fields: Any) -> int:
        """Begins a pull, and returns its number."""
        usual = {"queueOffset": offset, "sysFlag": flag, "maxMsgNums": 32, "suspendTimeoutMillis": 15_000, "expressionType": "TAG",
                 "subscription": "*" if flag & HAS_FILTER else "", "subVersion": 1}
        return self.post(frames.PULL, b"", **usual | fields)

    def pull(self, offset: int, flag: int = HAS_FILTER, **fields: Any) -> Answer:
        """Pulls from an offset on."""
        return self.answer(self.post_pull(offset, flag, **fields))

    def commit(self, offset: int) -> None:
        """Commits, and waits until the broker has stored whatever it takes."""
        self.do(frames.COMMIT, commitOffset=offset)

    def committed(self, **fields: Any) -> int:
        """The group's offset. This request tells a consumer of a reset, so checks send it on another connection."""
        return int(self.do(frames.GET_OFFSET, **fields).fields["offset"])

    def send_back(self, message: Message, level: int, **fields: Any) -> Answer:
        """Asks for a retry after a delay level."""
        usual = {"offset": message.position, "delayLevel": level, "originTopic": self.topic}
        return self.ask(frames.SEND_BACK, b"", **usual | fields)
