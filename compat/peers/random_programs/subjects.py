"""Programs for NATS: subjects, queue groups, headers, replies and errors, on bare sockets."""

import random
import socket
from collections import Counter
from contextlib import ExitStack, suppress

from accepted import accept
from engine import Model, Step, weighted

CLIENTS = 3
SUBJECTS = ["a", "b", "a.a", "a.b", "b.a", "a.b.c", "A", "a*", "é"]
FILTERS = [*SUBJECTS, "*", ">", "a.*", "a.>", "*.a", "*.*", "*.b.>", "a>"]
BAD_FILTERS = ["a.>.c", "a..b", "a."]
HEADERS = ["NATS/1.0\r\n\r\n", "NATS/1.0\r\nA: 1\r\n\r\n", "NATS/1.0\r\nA: 1\r\na:2\r\nA:  3 \r\n\r\n", "NATS/1.0 404 Gone\r\n\r\n"]
FAULTS = ["WHAT", "SUB", "SUB a", "SUB a b c d", "UNSUB", "UNSUB 1 2 3", "PUB a", "PUB a x", "PUB a -1", "PUB a 1\r\nxy", "PUB a b c 1",
          "HPUB a 1", "HPUB a 5 2", "PUB a 9999999", "ping", "PONG", "sub\ta\t9", "pub  a  1\r\nx"]


def draw(dice: random.Random) -> list[Step]:
    """A program."""
    def client() -> int:
        return dice.randrange(CLIENTS)

    def options() -> tuple[bool, ...]:
        return tuple(dice.random() < it for it in (0.8, 0.8, 0.5, 0.2, 0.2))

    return [("connect", it, options()) for it in range(CLIENTS)] + weighted(dice, [
        (1, lambda: ("connect", client(), options())),
        (8, lambda: ("sub", client(), dice.choice(FILTERS), dice.randrange(4))),
        (1, lambda: ("sub", client(), dice.choice(BAD_FILTERS), 8)),
        # Which member of a group gets a message is open, so members have no counts of their own.
        (3, lambda: ("join", client(), dice.choice(FILTERS), dice.choice("gh"), dice.randrange(4, 6))),
        (2, lambda: ("unsub", client(), dice.randrange(6))),
        (2, lambda: ("limit", client(), dice.randrange(4), dice.randrange(4))),
        (20, lambda: ("pub", client(), dice.choice(SUBJECTS), dice.random() < 0.4, dice.choice(["", "", *HEADERS]),
                      dice.choice(["", "x", "two\r\nlines"]))),
        (1, lambda: ("raw", client(), dice.choice(FAULTS))),
    ], 100)


class Player:
    """Three connections. One that is closed does nothing until it connects again."""

    def __init__(self, ports: list[int], prefix: str, cleanup: ExitStack) -> None:
        self.ports, self.prefix, self.cleanup = ports, prefix, cleanup
        self.sockets: dict[int, socket.socket] = {}
        self.groups: dict[tuple[int, str], str] = {}
        self.options: dict[int, tuple[bool, ...]] = {}
        self.seen: Counter[tuple[object, ...]] = Counter()

    def act(self, step: Step) -> None:
        """Carries out a step."""
        self.seen, name = Counter(), f"{self.prefix}."
        match step:
            case ("connect", client, options):
                self.leave(client)
                address = ("127.0.0.1", self.ports[client % len(self.ports)])
                self.sockets[client] = self.cleanup.enter_context(socket.create_connection(address, 20))
                self.sockets[client].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.options[client] = options
                echo, headers, no_responders, verbose, pedantic = (str(it).lower() for it in options)
                line = (f'CONNECT {{"protocol":1,"echo":{echo},"headers":{headers},"no_responders":{no_responders},'
                        f'"verbose":{verbose},"pedantic":{pedantic}}}\r\nSUB {self.prefix}-{client} 7')
            case ("sub", client, subject, number):
                line = f"SUB {name}{subject} {number}"
            case ("join", client, subject, group, number):
                line = f"UNSUB {number}\r\nSUB {name}{subject} {group} {number}"
                self.groups[client, str(number)] = group
            case ("unsub" | "limit", client, *numbers):
                line = f"UNSUB {' '.join(map(str, numbers))}"
            case ("pub", client, subject, is_request, headers, body):
                if client in self.options and not self.options[client][1]:
                    accept("nats-headers-option")
                    headers = ""
                sizes = f"{len(headers)} {len(headers + body)}" if headers else f"{len(body)}"
                # No wildcard matches it.
                accept("nats-status")
                reply = f"{self.prefix}-{client}" * is_request
                line = f"{'H' if headers else ''}PUB {name}{subject} {reply} {sizes}\r\n{headers}{body}"
            case ("raw", client, text):
                line = text.replace("\ta\t", f"\t{name}a\t").replace("  a  ", f"  {name}a  ")
            case _:
                return
        self.exchange(client, f"{line}\r\n")

    def look(self) -> object:
        """What each connection has got, and what each group has."""
        for client in list(self.sockets):
            self.exchange(client, "")
        return sorted(self.seen.items(), key=str)

    def leave(self, client: int) -> None:
        """Waits until the broker has closed a connection."""
        if old := self.sockets.pop(client, None):
            with suppress(OSError):
                old.shutdown(socket.SHUT_WR)
                while old.recv(1 << 16):
                    pass

    def exchange(self, client: int, text: str) -> None:
        """Sends some lines, and reads all that comes before the answer to a ping."""
        if client not in self.sockets:
            return
        data, end = b"", b"PONG\r\n" * (1 + text.count("ping"))
        with suppress(ConnectionError):
            self.sockets[client].sendall(f"{text}PING\r\n".encode())
            while data.count(b"PONG\r\n") * 6 < len(end) and (more := self.sockets[client].recv(1 << 16)):
                data += more
        if data.count(b"PONG\r\n") * 6 < len(end):
            self.seen[client, "closed"] += 1
            del self.sockets[client]
        while data:
            line, _, data = data.partition(b"\r\n")
            words = line.decode().replace(f"{self.prefix}.", "").split()
            if words[0] in ("MSG", "HMSG"):
                body, data = data[:int(words[-1])], data[int(words[-1]) + 2:]
                self.note(client, words, body)
            elif "Unknown" in line.decode():
                accept("nats-parse-error")
            elif words[0] not in ("INFO", "PING", "PONG"):
                self.seen[client, " ".join(words)] += 1

    def note(self, client: int, words: list[str], body: bytes) -> None:
        """Counts a message."""
        kind, subject, number, *rest = words
        reply = rest[:-2 if kind == "HMSG" else -1]
        if body.startswith(b"NATS/1.0 503"):
            accept("nats-no-subject", "nats-own-responder")
            # It goes to any one of the subscriptions that match.
            self.seen.update([(client, "no responders", subject)] * self.options[client][0])
        elif group := self.groups.get((client, number)):
            self.seen[group, subject, *reply, body[int(rest[-2]):] if kind == "HMSG" else body] += 1
        else:
            self.seen[client, number, subject, *reply, body] += 1


MODEL = Model(draw, Player)
