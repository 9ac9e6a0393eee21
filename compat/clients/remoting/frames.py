"""Single requests as raw frames, to prepare and observe a server without the client under test."""

import hmac
import json
import socket
import struct
from base64 import b64encode
from typing import Any, NamedTuple

SEND, PULL, QUERY, GET_OFFSET, COMMIT, UPDATE_TOPIC, HEARTBEAT, LEAVE, SEND_BACK, MEMBERS = 10, 11, 12, 14, 15, 17, 34, 35, 36, 38
LOCK, UNLOCK, ROUTE, DELETE_TOPIC, RESET = 41, 42, 105, 215, 222
OK, FAILED, BUSY, ILLEGAL, FORBIDDEN = 0, 1, 2, 13, 16
NOTHING_NEW, PULL_AGAIN, OFFSET_MOVED, NOT_FOUND, NO_SUBSCRIPTION, OLD_SUBSCRIPTION = 19, 20, 21, 22, 24, 25
TIMEOUT_SECONDS = 20
# A user and its secret key.
Keys = tuple[str, str]
NOBODY = ("", "")


class Answer(NamedTuple):
    """A response."""

    code: int
    remark: str
    fields: dict[str, str]
    body: bytes
    # The number of its request. It is 0 if the broker has sent a request of its own.
    number: int


def frame(header: bytes, body: bytes = b"", encoding: int = 0) -> bytes:
    """Puts the lengths before a header and a body."""
    return struct.pack(">II", 4 + len(header) + len(body), encoding << 24 | len(header)) + header + body


def request(code: int, fields: dict[str, Any], body: bytes = b"", keys: Keys = NOBODY, **head: object) -> bytes:
    """A request with a header in JSON, which `head` can change. It is signed if there are keys."""
    texts = {name: str(value) for name, value in fields.items()}
    if keys != NOBODY:
        texts["AccessKey"] = keys[0]
        signed = "".join(value for _, value in sorted(texts.items())).encode() + body
        texts["Signature"] = b64encode(hmac.digest(keys[1].encode(), signed, "sha1")).decode()
    header = {"code": code, "language": "JAVA", "version": 413, "opaque": 1, "flag": 0, "extFields": texts}
    return frame(json.dumps(header | head).encode(), body)


def topic_fields(topic: str, queues: int) -> dict[str, Any]:
    """The fields that mqadmin sends to create a topic."""
    return {"topic": topic, "defaultTopic": "TBW102", "readQueueNums": queues, "writeQueueNums": queues, "perm": 6,
            "topicFilterType": "SINGLE_TAG", "order": "false"}


def send_fields(topic: str) -> dict[str, Any]:
    """The fields of a plain send to the first queue."""
    return {"producerGroup": "raw", "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": 4, "queueId": 0,
            "sysFlag": 0, "bornTimestamp": 1, "flag": 0, "properties": ""}


def connect(address: str) -> socket.socket:
    """A connection to HOST:PORT."""
    host, _, port = address.partition(":")
    return socket.create_connection((host, int(port)), TIMEOUT_SECONDS)


def read(connection: socket.socket) -> Answer:
    """The next frame. Raises ConnectionError if the server closes the connection."""
    def take(count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := connection.recv(count - len(data))):
                raise ConnectionError("the server has closed the connection")
            data += more
        return data

    length, header_length = struct.unpack(">II", take(8))
    header = json.loads(take(header_length))
    return Answer(header["code"], header.get("remark") or "", header.get("extFields") or {}, take(length - 4 - header_length),
                  header["opaque"] if header["flag"] & 1 else 0)


def ask(address: str, code: int, fields: dict[str, Any], body: bytes = b"", keys: Keys = NOBODY) -> Answer:
    """One request on a connection of its own."""
    with connect(address) as connection:
        connection.sendall(request(code, fields, body, keys))
        return read(connection)
