"""Performs the steps of a program on one server, and reduces each answer to what programs can rely on.

Does not compare: times, stored bytes, or the descriptions of errors. An error counts by its `code` and `err_code`.
"""

import itertools
import json
from base64 import b64decode
from typing import Any, NamedTuple

from clients.nats.wire import Client, Frame, pub
from peers.jetstream.programs import Arguments, Step

ANSWER_SECONDS = 5
SILENCE = "no answer"
STATE_FIELDS = ("messages", "first_seq", "last_seq", "consumer_count", "num_subjects", "num_deleted", "deleted", "subjects")


class Delivery(NamedTuple):
    """A message that waits for its acknowledgement."""

    consumer: str
    sequence: int
    reply: str


def status(frame: Frame) -> str:
    """The code of a status message. Empty for any other message."""
    return frame.headers.get("NATS/1.0", "")[:3]


def reduced(answer: Arguments, *fields: str) -> Arguments:
    """The error, or these fields. JetStream leaves out empty fields at will, so they do not count."""
    if "error" in answer:
        return {"error": [answer["error"].get("code"), answer["error"].get("err_code")]}
    return {field: answer[field] for field in fields if answer.get(field)}


class Session:
    """One stream on one server. Each public method but `perform` and `state` is a kind of step."""

    def __init__(self, client: Client, stream: str) -> None:
        self.client, self.stream = client, stream
        self.inboxes = itertools.count(1)
        self.bodies = itertools.count(1)
        self.config: Arguments = {"name": stream, "subjects": [f"{stream}.>"], "storage": "file"}
        # What this session's own publishes have been told.
        self.last_sequence, self.last_id = 0, ""
        self.last_by_subject: dict[str, int] = {}
        # The acknowledgement policy of each consumer.
        self.consumers: dict[str, str] = {}
        self.unsettled: list[Delivery] = []

    def perform(self, step: Step) -> Any:
        """The reduced answer."""
        return getattr(self, step.kind)(**step.arguments)

    def _exchange(self, subject: str, body: bytes, block: bytes = b"", count: int = 1) -> list[Frame]:
        """The replies to a request: `count` of them, or those up to a status or to silence."""
        sid = str(next(self.inboxes))
        inbox = f"_INBOX.{self.stream}.{sid}"
        self.client.send(f"SUB {inbox} {sid}", pub(subject, body, inbox, block))
        frames: list[Frame] = []
        while len(frames) < count and (frame := self.client.poll(ANSWER_SECONDS)):
            if frame.words[0] not in ("MSG", "HMSG"):
                raise ConnectionError(f"the answer to {subject} is {frame.line}")
            if frame.words[2] == sid:
                frames.append(frame)
                if status(frame):
                    break
        self.client.send(f"UNSUB {sid}")
        return frames

    def _json(self, subject: str, body: bytes, block: bytes = b"") -> Arguments:
        frames = self._exchange(subject, body, block)
        if not frames or status(frames[0]):
            return {"error": {"code": f"status {status(frames[0])}" if frames else SILENCE}}
        return dict(json.loads(frames[0].body))

    def _api(self, verb: str, request: Arguments | None = None, consumer: str = "") -> Arguments:
        subject = ".".join(filter(None, ("$JS.API", verb, self.stream, consumer)))
        return self._json(subject, json.dumps(request).encode() if request else b"")

    def _sequence(self, back: int) -> int:
        return max(1, self.last_sequence + 1 - back)

    def _get_request(self, back: int | None, subjects: dict[str, str]) -> Arguments:
        request: Arguments = {field: f"{self.stream}.{subject}" for field, subject in subjects.items()}
        return request if back is None else request | {"seq": self._sequence(back)}

    def state(self) -> Arguments:
        """What the stream and its consumers report. Reading it changes nothing."""
        info = self._api("STREAM.INFO", {"subjects_filter": ">", "deleted_details": True})
        stream = info.get("state", info)
        # nats-server lists the sequence 0 as deleted while a stream has never had a message.
        if stream.get("deleted") == [0]:
            del stream["deleted"], stream["num_deleted"]
        state = {"stream": reduced(stream, *STATE_FIELDS)}
        for name in self.consumers:
            # nats-server takes the removal of a delivered message for an acknowledgement of all before it.
            counts = ["num_pending"] if self.consumers[name] == "all" else ["num_pending", "num_ack_pending"]
            state[name] = reduced(self._api("CONSUMER.INFO", consumer=name), *counts)
        return state

    def create(self, config: Arguments) -> Arguments:
        self.config |= config
        answer = self._api("STREAM.CREATE", self.config)
        return reduced(answer.get("config", answer), *self.config, "duplicate_window", "max_bytes", "max_consumers", "num_replicas")

    def update(self, limits: Arguments) -> Arguments:
        # If both limits fall at once, nats-server applies `max_msgs` first, and so removes more messages than Walser.
        self._api("STREAM.UPDATE", self.config | {name: limits[name] for name in ("max_msgs", "discard")} | {"discard_new_per_subject": False})
        self.config |= limits
        answer = self._api("STREAM.UPDATE", self.config)
        return reduced(answer.get("config", answer), *limits)

    def destroy(self) -> Arguments:
        return reduced(self._api("STREAM.DELETE"), "success")

    def publish(self, subject: str, size: int, headers: dict[str, str], condition: str, error: int) -> Arguments:
        """With an `error` of 0, the condition has what this session last saw. Removals can make that wrong too."""
        conditions = {
            "": {},
            "sequence": {"Nats-Expected-Last-Sequence": str(self.last_sequence + error)},
            "subject_sequence": {"Nats-Expected-Last-Subject-Sequence": str(self.last_by_subject.get(subject, 0) + error)},
            "subject_absent": {"Nats-Expected-Last-Subject-Sequence": "0"},
            "id": {"Nats-Expected-Last-Msg-Id": "unknown" if error or not self.last_id else self.last_id},
            "stream": {"Nats-Expected-Stream": "unknown" if error else self.stream},
        }
        # nats-server applies `max_msgs` before a rollup has made room.
        if self.config.get("max_msgs", -1) > 0:
            headers = {name: value for name, value in headers.items() if name != "Nats-Rollup"}
        if headers.get("Nats-Rollup") == "all":
            self._delete_consumers()
        lines = "".join(f"{name}: {value}\r\n" for name, value in (headers | conditions[condition]).items())
        block = f"NATS/1.0\r\n{lines}\r\n".encode() if lines else b""
        answer = self._json(f"{self.stream}.{subject}", str(next(self.bodies)).ljust(size, ".")[:size].encode(), block)

        if "error" not in answer and not answer.get("duplicate"):
            self.last_sequence = self.last_by_subject[subject] = answer["seq"]
            self.last_id = headers.get("Nats-Msg-Id", "")
        return reduced(answer, "stream", "seq", "duplicate")

    def get(self, back: int | None = None, **subjects: str) -> Arguments:
        answer = self._api("STREAM.MSG.GET", self._get_request(back, subjects))
        message = answer.get("message", answer)
        headers = Frame("", b64decode(message.get("hdrs") or "")).headers
        return reduced(message | {"id": headers.get("Nats-Msg-Id")}, "subject", "seq", "data", "id")

    def direct_get(self, back: int | None = None, **subjects: str) -> list[object]:
        frames = self._exchange(f"$JS.API.DIRECT.GET.{self.stream}", json.dumps(self._get_request(back, subjects)).encode())
        names = ("Nats-Stream", "Nats-Subject", "Nats-Sequence", "Nats-Msg-Id")
        return [status(frame) or [*map(frame.headers.get, names), frame.body] for frame in frames]

    def delete(self, back: int) -> Arguments:
        return reduced(self._api("STREAM.MSG.DELETE", {"seq": self._sequence(back), "no_erase": True}), "success")

    def purge(self, subject: str = "", keep: int = 0, back: int | None = None) -> Arguments | None:
        # A purge gives a stream that has never had a message the first sequence 1 in nats-server, and 0 in Walser.
        if not self.last_sequence:
            return None
        request = self._get_request(back, {"filter": subject} if subject else {}) | ({"keep": keep} if keep else {})
        if request:
            self._delete_consumers()
        return reduced(self._api("STREAM.PURGE", request), "success", "purged")

    def _delete_consumers(self) -> None:
        """After a partial purge or the rollup of a stream, nats-server's consumers go on counting some of the removed messages."""
        for name in list(self.consumers):
            self.delete_consumer(name)

    def add_consumer(self, name: str, subject: str, config: Arguments) -> Arguments | None:
        if name in self.consumers:
            return None
        config = config | {"durable_name": name, "filter_subject": f"{self.stream}.{subject}"}
        answer = self._api("CONSUMER.CREATE", {"stream_name": self.stream, "config": config}, name)
        if "error" not in answer:
            self.consumers[name] = config["ack_policy"]
        return reduced(answer, "name", "num_pending")

    def delete_consumer(self, name: str) -> Arguments:
        self.consumers.pop(name, None)
        self.unsettled = [delivery for delivery in self.unsettled if delivery.consumer != name]
        return reduced(self._api("CONSUMER.DELETE", consumer=name), "success")

    def pull(self, which: int, batch: int) -> list[object] | None:
        return self._pull(list(self.consumers)[which % len(self.consumers)], batch) if self.consumers else None

    def _pull(self, consumer: str, batch: int) -> list[object]:
        request = json.dumps({"batch": batch, "no_wait": True}).encode()
        answers: list[object] = []
        for frame in self._exchange(f"$JS.API.CONSUMER.MSG.NEXT.{self.stream}.{consumer}", request, count=batch):
            if status(frame):
                answers.append(status(frame))
                continue
            reply = frame.words[3]
            deliveries, sequence, consumer_sequence, _, pending = map(int, reply.split(".")[4:9])
            answers.append({"consumer": consumer, "subject": frame.words[1], "body": frame.body[:10], "seq": sequence,
                            "deliveries": deliveries, "consumer_seq": consumer_sequence, "pending": pending})
            if self.consumers[consumer] != "none":
                self.unsettled.append(Delivery(consumer, sequence, reply))
        return answers

    def _settle(self, which: int, verb: str) -> tuple[Delivery, list[str]]:
        delivery = self.unsettled.pop(which % len(self.unsettled))
        return delivery, [status(frame) or "confirmed" for frame in self._exchange(delivery.reply, verb.encode())]

    def ack(self, which: int, verb: str) -> list[object] | None:
        if not self.unsettled:
            return None
        delivery, answer = self._settle(which, verb)
        if self.consumers[delivery.consumer] == "all":
            self.unsettled = [other for other in self.unsettled
                              if other.consumer != delivery.consumer or other.sequence > delivery.sequence]
        return [delivery.consumer, delivery.sequence, *answer]

    def nak(self, which: int) -> list[object] | None:
        """Pulls at once, because no rule says in which order several rejected messages return."""
        if not self.unsettled:
            return None
        # After the rejection of a removed message, nats-server can leave a pull with `no_wait` unanswered.
        if "error" in self._api("STREAM.MSG.GET", {"seq": self.unsettled[which % len(self.unsettled)].sequence}):
            return None
        delivery, answer = self._settle(which, "-NAK")
        return [delivery.consumer, delivery.sequence, *answer, *self._pull(delivery.consumer, 1)]
