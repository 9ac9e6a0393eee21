"""Programs for MQTT 3.1.1 and 5: sessions, takeover, wills, retained messages, shares, and several packets in one write."""

import random
import re
import select
import socket
import struct
from contextlib import ExitStack, suppress
from typing import Any

from accepted import accept
from engine import Model, Step, weighted

from clients.mqtt.packets import (
    CLOSED,
    CONNACK,
    DISCONNECT,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    Client,
    Will,
    counted,
    frame,
)

CLIENTS = "abc"
NAMES = ["a", "b", "a/a", "a/b", "a/", "/a", "a/b/c", "$a"]
FILTERS = [*NAMES, "+", "#", "a/+", "a/#", "+/a", "+/+", "+/b/#"]
PROPERTIES = [[], [], [("user", (b"k", b"1")), ("user", (b"k", b"2"))], [("utf8", 1), ("content_type", b"text/plain")],
              [("reply_to", b"back"), ("correlation", b"\0\xff")], [("lifetime", 1000)]]


def draw(dice: random.Random) -> list[Step]:
    """A program. Each message has its own payload, unless it deletes."""
    accept("mqtt-qos-order")
    numbers = iter(range(10_000))

    def message(qos_max: int = 2) -> Step:
        is_retained = dice.random() < 0.3
        payload = "" if is_retained and dice.random() < 0.3 else str(next(numbers))
        return dice.choice(NAMES), payload, dice.randint(0, qos_max), is_retained, dice.choice(PROPERTIES)

    def connect(client: str) -> Step:
        return "connect", client, dice.choice([4, 5]), dice.random() < 0.3, dice.choice([0, 300]), dice.choice([None, message()])

    def client() -> str:
        return dice.choice(CLIENTS)

    return [connect(it) for it in CLIENTS] + weighted(dice, [
        (5, lambda: connect(client())),
        (2, lambda: ("leave", client(), dice.choice(["cut", "bye", "bye with will", "bye for good", "bad name", "bad flags"]))),
        (6, lambda: ("subscribe", client(), dice.choice(FILTERS), dice.randrange(3), dice.random() < 0.3, dice.randrange(3))),
        (1, lambda: ("share", client(), dice.choice(FILTERS), dice.randrange(2))),
        (2, lambda: ("unsubscribe", client(), dice.choice(FILTERS), dice.random() < 0.2)),
        (12, lambda: ("publish", client(), [*(message(1) for _ in range(dice.choice([0, 0, 0, 2]))), message()])),
        (1, lambda: ("publish and leave", client(), [(*message()[:2], 0, False, [])])),
    ], 60)


class Player:
    """Three clients, and one that sees every message. A client that is away does nothing until it connects."""

    def __init__(self, ports: list[int], prefix: str, cleanup: ExitStack) -> None:
        self.ports, self.prefix, self.cleanup = ports, f"{prefix}/", cleanup
        self.clients: dict[str, Any] = {}
        self.seen: list[tuple[Any, ...]] = []
        # Those whose connection has a will, and the names that the filters of each session match.
        self.wills: set[str] = set()
        self.own_wills: set[tuple[str, bytes]] = set()
        self.lasts: dict[str, bool] = {}
        self.matched: dict[str, dict[tuple[str, str], set[str]]] = {}
        self.connect("watcher", 5, True, 0, None)
        self.clients["watcher"].subscribe(f"{self.prefix}#", options=2)

    def connect(self, who: str, version: int, is_clean: bool, expiry: int, will: Step | None) -> None:
        """Takes over an earlier connection."""
        if any(it[1] == "shared" for it in self.matched.get(who, ())):
            is_clean = True
        if who in self.wills and who in self.clients and not is_clean:
            accept("mqtt-takeover-will")
            self.clients[who].socket.shutdown(socket.SHUT_WR)
            self.clients.pop(who).wait(CLOSED)
        self.lasts[who] = expiry > 0 if version == 5 else not is_clean
        self.wills = self.wills | {who} if will else self.wills - {who}
        self.own_wills |= {(who, will[1].encode())} if will else set()
        client = Client(self.ports[ord(who[0]) % len(self.ports)], version)
        self.cleanup.callback(client.close)
        last = Will(self.prefix + will[0], will[1].encode(), *will[2:]) if will else None
        client.send(client.hello(self.prefix + who, is_clean=is_clean, will=last, properties=[("expiry", expiry)]))
        answer = client.wait(CONNACK)
        self.seen.append((who, "connack", answer.reason, answer.has_session))
        if not answer.has_session:
            self.matched[who] = {}
        if who in self.clients:
            self.clients[f"old {who}"] = self.clients[who]
        self.clients[who] = client

    def act(self, step: Step) -> None:
        """Carries out a step."""
        self.seen = []
        if step[0] == "connect":
            self.connect(*step[1:])
        elif len(step) > 1 and (client := self.clients.get(step[1])):
            if step[0] == "leave" and step[2] == "cut":
                client.socket.shutdown(socket.SHUT_WR)
            else:
                client.send(self.packets(client, step))

    def packets(self, client: Any, step: Step) -> bytes:
        """What a step writes."""
        def ask(first: int, wish: bytes) -> bytes:
            return bytes(frame(first, struct.pack(">H", client.next_id()) + client.properties(None) + wish))

        is_new, share = client.version == 5, f"$share/{step[1]}/{self.prefix}"
        match step:
            case ("subscribe", who, names, qos, keeps_flag, retained):
                if self.overlaps(who, names, "keeps" if is_new and keeps_flag else "plain"):
                    return b""
                return ask(0x82, counted(self.prefix + names) + bytes([qos | is_new * (keeps_flag << 3 | retained << 4)]))
            case ("share", who, names, qos):
                accept("mqtt-share-away")
                if self.lasts[who] or self.overlaps(who, names, "shared"):
                    return b""
                accept("mqtt-share-qos", "mqtt-share-member")
                return ask(0x82, counted(share + names) + bytes([qos]))
            case ("unsubscribe", who, names, is_shared):
                for kind in ["shared"] if is_shared else ["keeps", "plain"]:
                    self.matched[who].pop((names, kind), None)
                return ask(0xA2, counted((share if is_shared else self.prefix) + names))
            case (what, _, list(messages)):
                each = [client.message(self.prefix + name, payload.encode(), qos, flags=is_retained, properties=properties)
                        for name, payload, qos, is_retained, properties in messages]
                return b"".join(each) + (b"" if what == "publish" else b"\xe0\0")
            case (_, _, "bad name"):
                return bytes(client.message(f"{self.prefix}+"))
            case (_, _, "bad flags"):
                return b"\x36\3\0\1a"
            case (_, _, how):
                rest = {"bye with will": b"\4\0", "bye for good": b"\0" + client.properties([("expiry", 0)])}.get(how, b"")
                return bytes(frame(0xE0, rest * is_new))
        raise ValueError(step)

    def overlaps(self, who: str, names: str, kind: str) -> bool:
        """Whether another filter of a session matches one of the same names. Otherwise the session gets this one."""
        accept("mqtt-overlap", "mqtt-changed-options")
        pattern = names.replace("$", "[$]").replace("+", "[^/]*").replace("/#", "(/.*)?").replace("#", ".*")
        matched = {it for it in NAMES if re.fullmatch(pattern, it)}
        if any(matched & known for other, known in self.matched[who].items() if other != (names, kind)):
            return True
        self.matched[who][names, kind] = matched
        return False

    def look(self) -> object:
        """The packets of each client. Only the messages of one name and QoS have an order."""
        for who, client in list(self.clients.items()):
            while who in self.clients and (client.skipped or client.buffer or select.select([client.socket], [], [], 0)[0]):
                packet = client.skipped.pop(0) if client.skipped else client.read()
                with suppress(OSError):
                    self.take(who, client, packet)
        accept("mqtt-last-deliveries", "mqtt-own-will")
        gone = {it[0] for it in self.seen if it[1] == "closed"}
        back = {it[0] for it in self.seen if it[1] == "connack"}
        shown = (it for it in self.seen if not (it[0] in back and it[1] == "publish" and it[3] == 0 and (it[0], it[4]) in self.own_wills))
        return sorted((it for it in shown if it[0] not in gone or it[1] == "closed"), key=lambda it: str(it[:4]))

    def take(self, who: str, client: Any, packet: Any) -> None:
        """Notes a packet, and answers it."""
        if packet.kind == PUBLISH:
            properties = sorted(((name, name == "lifetime" or value) for name, value in packet.properties), key=lambda it: it[0])
            self.seen.append((who, "publish", packet.name.removeprefix(self.prefix), packet.flags & 7, packet.payload, *properties))
        elif packet.kind == CLOSED:
            self.seen.append((who, "closed"))
            del self.clients[who]
        elif packet.kind == DISCONNECT:
            accept("mqtt-reasons")
        else:
            self.seen.append((who, packet.kind, packet.reason, packet.payload))
        steps = {PUBLISH: [None, PUBACK, PUBREC][packet.qos], PUBREC: PUBREL, PUBREL: PUBCOMP}
        if answer := steps.get(packet.kind):
            client.ack(answer, packet.id)


MODEL = Model(draw, Player)
