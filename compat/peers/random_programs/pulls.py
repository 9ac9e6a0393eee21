"""Programs for RocketMQ's Remoting protocol, on bare frames that are those of the Java client."""

import json
import random
import socket
import struct
import time
import zlib
from contextlib import ExitStack
from typing import Any

import lives
from accepted import accept
from engine import Step, weighted
from lives import EARLY_SECONDS, QUEUES, Life, Seen, drop

from clients.remoting import frames
from harness.lab import expect

END_TRANSACTION, CHECK, SHORT_SEND, BATCH, RECALL = 37, 39, 310, 320, 370
NO_TOPIC = 17
# The bits of `sysFlag`.
PACKED, HALF, ZLIB = 1, 4, 0x300
ENDINGS = {"commit": 8, "rollback": 12, "unknown": 0}
SHORT_NAMES = {"producerGroup": "a", "topic": "b", "defaultTopic": "c", "defaultTopicQueueNums": "d", "queueId": "e",
               "sysFlag": "f", "bornTimestamp": "g", "flag": "h", "properties": "i", "reconsumeTimes": "j",
               "maxReconsumeTimes": "l", "batch": "m"}
LEVEL_SECONDS = {1: 1, 2: 5, 3: 10}
FIXED = struct.Struct(">I4xIiiqqiq4sIq4sIiqI")
HEARTBEAT_SECONDS = 20


def draw(dice: random.Random) -> list[Step]:
    """A program."""
    def reactions() -> tuple[Any, ...]:
        # A consumer asks for a level and allows so many retries. Level 0 leaves the choice to the broker, and -1 gives up.
        limit = dice.choice([0, 1, 2, 16, 16])
        ways = [("back", 1, limit)] * 6 + [("back", -1, limit), ("resend", 1, limit), ("resend", 1, limit)]
        chosen = dice.choices(ways, k=dice.choice([0, 0, 0, 1, 1, 2, 3]))
        return (("back", dice.choice([0, 2]), limit),) if dice.random() < 0.03 else tuple(chosen)

    def step(kind: str, *details: object) -> Step:
        parts = {"flag": dice.choice([1, -1, 2**31 - 1]), "line": dice.choice(["line", "é"]), "is_short": True}
        own = {name: it for name, it in parts.items() if dice.random() < 0.3}
        return kind, dice.choice(details), lives.content(dice) | own, reactions()

    timers = [("TIMER_DELAY_SEC", 1), ("TIMER_DELAY_MS", 1_500), ("TIMER_DELIVER_MS", 2_000)]
    return weighted(dice, [
        (8, lambda: step("plain", None)),
        (1, lambda: step("batch", 1, 2, 3)),
        (5, lambda: step("delayed", ("DELAY", 0), ("DELAY", 1), ("DELAY", 1), ("TIMER_DELIVER_MS", -5_000), *timers)),
        (1, lambda: step("recalled", ("TIMER_DELAY_SEC", 8), ("TIMER_DELIVER_MS", 8_000))),
        # What the producer says at once, and what it answers to a check.
        (4, lambda: step("half", ("commit", ""), ("commit", ""), ("rollback", ""), ("unknown", "commit"),
                         ("", "commit"), ("", "rollback"))),
    ], lives.STEPS)


def text_of(properties: dict[str, str]) -> str:
    """Properties on the wire."""
    return "".join(f"{name}\1{value}\2" for name, value in properties.items())


class Message:
    """A delivery or a half message, with the names of Java's `MessageExt`."""

    def __init__(self, data: bytes, start: int) -> None:
        (self.size, crc, queue, self.flag, self.offset, self.position, system, self.born, born_ip, self.born_port, self.stored,
         store_ip, self.store_port, self.failures, half, length) = FIXED.unpack_from(data, start)
        body, tail = data[start + FIXED.size:start + FIXED.size + length], data[start + FIXED.size + length:start + self.size]
        self.body, self.topic = zlib.decompress(body) if system & PACKED else body, tail[1:1 + tail[0]].decode()
        self.properties = dict(it.split("\1") for it in tail[3 + tail[0]:].decode().split("\2") if it)
        self.offset_id = f"{store_ip.hex().upper()}{self.store_port:08X}{self.position:016X}"
        self.seen: Seen = {
            "topic": self.topic, "queueId": queue, "flag": self.flag, "sysFlag": system, "body": self.body,
            "bodyCRC is right": crc == zlib.crc32(body) & 0x7FFF_FFFF, "bornHost": born_ip, "storeHost": store_ip,
            "reconsumeTimes": self.failures, "preparedTransactionOffset": half != 0, **self.properties,
        }


class Play(lives.Play):
    """One connection, which produces, and reads the topic, the retries and the dead letters."""

    def __init__(self, ports: list[int], name: str, cleanup: ExitStack) -> None:
        super().__init__(ports, name, cleanup)
        self.create(name, QUEUES)
        self.socket = cleanup.enter_context(frames.connect(f"127.0.0.1:{ports[0]}"))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.offsets = dict.fromkeys([*((name, it) for it in range(QUEUES)), (f"%RETRY%{name}", 0), (f"%DLQ%{name}", 0)], 0)
        self.checks: list[Any] = []
        self.unresolved: set[str] = set()
        # By message id: the offset in the answer to its send, the time in its timer, and the offset id of its first delivery.
        self.places: dict[str, int] = {}
        self.timers: dict[str, str] = {}
        self.firsts: dict[str, str] = {}
        self.beat()

    def beat(self) -> None:
        """Apache closes a producer's connection after two minutes without a heartbeat."""
        beat = {"clientID": self.name, "producerDataSet": [{"groupName": self.name}], "consumerDataSet": []}
        expect("the code for a heartbeat", self.ask(frames.HEARTBEAT, {}, json.dumps(beat).encode()).code, frames.OK)
        self.beat_at = time.monotonic()

    def ask(self, code: int, fields: dict[str, Any], body: bytes = b"") -> Any:
        """The answer to a request. Checks of transactions can come before it."""
        self.socket.sendall(frames.request(code, fields, body, version=475))
        while not (answer := frames.read(self.socket)).number:
            self.checks += [answer] * (answer.code == CHECK)
        return answer

    def offer(self, code: int, body: bytes, **fields: Any) -> Any:
        """The answer to a send."""
        fields = frames.send_fields(self.name) | {"producerGroup": self.name, "reconsumeTimes": 0} | fields
        return self.ask(code, fields if code == frames.SEND else {SHORT_NAMES[name]: it for name, it in fields.items()}, body)

    def send(self, number: int, step: Step) -> None:
        kind, detail, parts, _ = step
        sent, now = [self.begin(number, step, it) for it in range(detail if kind == "batch" else 1)], time.time()
        named = {"TAGS": parts.get("tag"), "KEYS": " ".join(parts.get("keys", [])), "TRACE_CONTEXT": parts.get("trace"),
                 "__SHARDINGKEY": parts.get("line"), "WAIT": "true", "UNIQ_KEY": sent[0].id}
        properties = {name: it for name, it in named.items() if it} | parts.get("properties", {})
        body, flag, system, due = parts.get("body", b"x"), parts.get("flag", 0), 0, now
        code, fields = SHORT_SEND if "is_short" in parts else frames.SEND, {}
        if kind == "batch":
            texts = [text_of(properties | {"UNIQ_KEY": it.id}).encode() for it in sent]
            drafts = [struct.pack(">8xiI", flag, len(body)) + body + struct.pack(">H", len(it)) + it for it in texts]
            body = b"".join(struct.pack(">I", 4 + len(it)) + it for it in drafts)
            code, fields, flag, properties = BATCH, {"batch": "true"}, 0, {"WAIT": "true"}
        elif "is_packed" in parts:
            body, system = zlib.compress(body), PACKED | ZLIB
        if kind == "half":
            properties, system = properties | {"TRAN_MSG": "true", "PGROUP": self.name}, system | HALF
        elif kind in ("delayed", "recalled"):
            name, amount = detail
            due += max(0, amount / (1_000 if name.endswith("_MS") else 1))
            properties[name] = str(amount + int(now * 1_000) * (name == "TIMER_DELIVER_MS"))
            self.timers[sent[0].id] = properties[name]
        answer = self.offer(code, body, queueId=parts.get("queue", 0), sysFlag=system, flag=flag, bornTimestamp=sent[0].born_ms,
                            properties=text_of(properties), **fields)
        for index, life in enumerate(sent):
            life.born_ms = sent[0].born_ms
            life.seen.append({"event": "sent", "code": answer.code, "queueId": answer.fields.get("queueId")})
            self.wait(life, due, answer.code == frames.OK and kind != "recalled")
            if answer.code == frames.OK and kind in ("plain", "batch"):
                self.places[life.id] = int(answer.fields["queueOffset"]) + index
        if answer.code == frames.OK and kind == "recalled":
            handle = {"producerGroup": self.name, "topic": self.name, "recallHandle": answer.fields.get("recallHandle", "")}
            answer = self.ask(RECALL, handle)
            sent[0].seen.append({"event": "recalled", "code": answer.code, "msgId": answer.fields.get("msgId")})
        elif answer.code == frames.OK and kind == "half":
            self.unresolved.add(sent[0].id)
            place = {"tranStateTableOffset": answer.fields["queueOffset"], "commitLogOffset": int(answer.fields["msgId"][16:], 16)}
            self.end(sent[0], detail[0], answer.fields | place, is_checked=False)

    def end(self, life: Life, ending: str, fields: dict[str, Any], is_checked: bool) -> None:
        """Tells the broker how a transaction has ended."""
        if ending in ("commit", "rollback"):
            self.unresolved.remove(life.id)
            self.wait(life, time.time(), ending == "commit")
        if ending:
            own = {"producerGroup": self.name, "topic": self.name, "msgId": life.id, "commitOrRollback": ENDINGS[ending],
                   "fromTransactionCheck": str(is_checked).lower()}
            own |= {it: fields[it] for it in ("tranStateTableOffset", "commitLogOffset", "transactionId")}
            self.socket.sendall(frames.request(END_TRANSACTION, own, version=475, flag=2))

    def poll(self) -> None:
        if time.monotonic() > self.beat_at + HEARTBEAT_SECONDS:
            self.beat()
        for (topic, queue), offset in self.offsets.items():
            while True:
                answer = self.ask(frames.PULL, {
                    "consumerGroup": self.name, "topic": topic, "queueId": queue, "queueOffset": offset, "maxMsgNums": 32,
                    "sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0,
                    "expressionType": "TAG"})
                if answer.code == NO_TOPIC and topic != self.name:
                    break
                is_answered = answer.code in (frames.OK, frames.NOTHING_NEW, frames.PULL_AGAIN)
                expect(f"success of a pull ({answer.code}: {answer.remark})", is_answered, True)
                start = 0
                while start < len(answer.body):
                    message = Message(answer.body, start)
                    self.take(message, message.offset >= offset)
                    start, offset = start + message.size, message.offset + 1
                offset = self.offsets[topic, queue] = int(answer.fields["nextBeginOffset"])
                if answer.code == frames.NOTHING_NEW or offset >= int(answer.fields["maxOffset"]):
                    break
        while self.checks:
            check = self.checks.pop()
            message = Message(check.body, 0)
            # Apache can ask again before it has stored the answer. A second commit would double the message there.
            if (life := self.lives[message.properties["UNIQ_KEY"]]).id in self.unresolved:
                life.seen.append({"event": "checked", **self.shown(life, message)})
                self.end(life, life.step[1][1], check.fields, is_checked=True)

    def shown(self, life: Life, message: Message) -> Seen:
        """What a client sees, with a meaning in place of each value that belongs to one broker or one run."""
        seen = message.seen | {"bornHost has the port": message.born_port == self.socket.getsockname()[1],
                               "storeHost has the port": message.store_port == self.ports[0],
                               "bornTimestamp": message.born - life.born_ms}
        meanings = {self.timers.get(life.id): "as sent", self.firsts.get(life.id): "the first offset id", life.id: "the id"}
        return seen | {it: meanings.get(str(seen[it]), "another") for it in ("TIMER_DELIVER_MS", "ORIGIN_MESSAGE_ID") if it in seen}

    def take(self, message: Message, is_in_order: bool) -> None:
        """Notes a delivery, and reacts to it."""
        life, now = self.arrive(message.properties.get("UNIQ_KEY", "")), time.time()
        is_dead, earliest = message.topic.startswith("%DLQ%"), life.due - EARLY_SECONDS
        self.firsts.setdefault(life.id, message.offset_id)
        life.seen.append({
            "event": "dead" if is_dead else "retried" if message.topic != self.name else "delivered", **self.shown(life, message),
            "is early": now < earliest,
            "storeTimestamp is of this delivery": earliest <= message.stored / 1_000 <= now + EARLY_SECONDS,
            "queueOffset is right": is_in_order and self.places.pop(life.id, message.offset) == message.offset,
        })
        if is_dead or not life.reactions:
            return
        way, level, limit = life.reactions.pop(0)
        if way == "back":
            answer = self.ask(frames.SEND_BACK, {"group": self.name, "offset": message.position, "delayLevel": level,
                                                 "unitMode": "false", "originMsgId": life.id, "originTopic": self.name,
                                                 "maxReconsumeTimes": limit})
        else:
            # The client sends the whole message if the broker has refused the request above.
            properties = {"ORIGIN_MESSAGE_ID": life.id} | message.properties | {"RETRY_TOPIC": self.name, "DELAY": str(level)}
            properties.pop("TRAN_MSG", None)
            answer = self.offer(SHORT_SEND, message.body, topic=f"%RETRY%{self.name}", flag=message.flag,
                                bornTimestamp=life.born_ms + 1, properties=text_of(properties),
                                reconsumeTimes=message.failures + 1, maxReconsumeTimes=limit)
        life.seen.append({"event": way, "code": answer.code})
        is_last = level < 0 or message.failures >= limit
        self.wait(life, now + (0 if is_last else LEVEL_SECONDS[level or 3 + message.failures]), answer.code == frames.OK)


def overlook(theirs: Seen, ours: Seen) -> None:
    """Removes the accepted differences."""
    if "body" not in ours:
        return
    both = [theirs, ours]
    if "TRANSACTION_CHECK_TIMES" in theirs and theirs["flag"] == 0:
        drop("remoting-checked-flag", both, "flag")
    lives.drop_common(theirs, ours)
    drop("remoting-cluster", [it for it in both if it.get("CLUSTER") == ("walser" if it is ours else "DefaultCluster")], "CLUSTER")
    drop("remoting-born-port", both, "bornHost has the port")
    accept("remoting-unpacked")
    theirs["sysFlag"] = int(str(theirs["sysFlag"])) & ~(PACKED | ZLIB)
    if "TIMER_DELIVER_MS" not in theirs:
        drop("remoting-due-time", [ours] * (ours["event"] in ("delivered", "dead")), "TIMER_DELIVER_MS")
    if ours["event"] == "checked":
        drop("remoting-check-id", both, "__transactionId__")
    if ours["event"] == "dead":
        drop("remoting-letter-level", both, "DELAY")


MODEL = lives.Model(draw, Play, overlook)
