"""Writes a message through one protocol, and reads it through another."""

from clients.pairs.detours import DETOURS
from clients.pairs.protocols import HEADERS, PROTOCOLS, Message
from harness.lab import Lab, expect


def name_of(writer: str, reader: str) -> str:
    """The queue of a pair. It must not begin with `amqp-`, or its topic would get another name."""
    return f"from-{writer}-to-{reader}"


def cross(lab: Lab, turn: int, writer: str, reader: str) -> None:
    """One pair, on a queue of its own."""
    def port(protocol: str, node: int) -> int:
        ports = lab.ports | {"kafka": [it.port for it in lab.nodes]}
        return int(ports[PROTOCOLS[protocol].listener][node % len(lab.nodes)])

    name = name_of(writer, reader)
    sent = Message(bytes(range(256)) + name.encode(), "application/x-pair", f"id-{name}", HEADERS)
    lab.walser("amqp", "queue", "declare", name)
    if "nats" in (writer, reader):
        lab.walser("service", "declare", f"{name}.>", "--topic", name)
    reading = PROTOCOLS[reader].read(port(reader, turn), name)
    next(reading)
    if writer in DETOURS:
        protocol, send = DETOURS[writer]
        send(lab, port(protocol, turn + 1), name, sent)
    else:
        PROTOCOLS[writer].write(port(writer, turn + 1), name, sent)
    [found] = reading
    if found is None:
        raise RuntimeError("no message has arrived")
    for header, value in sent.headers().items():
        expect(header, found.headers()[header], value)
    expect("the body", found.body, sent.body)
