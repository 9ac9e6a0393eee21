"""Writes a message through one protocol, and reads it through another."""

from random import Random

from clients.pairs.arbitrary import arriving_name, draw, is_leaked
from clients.pairs.detours import DETOURS
from clients.pairs.protocols import PROTOCOLS
from harness.lab import Lab, expect


def name_of(writer: str, reader: str, seed: int) -> str:
    """The queue of a pair. It must not begin with `amqp-`, or its topic would get another name."""
    return f"from-{writer}-to-{reader}-{seed}"


def cross(lab: Lab, turn: int, writer: str, reader: str, seed: int) -> None:
    """One pair with one arbitrary message, on a queue of its own."""
    def port(protocol: str, node: int) -> int:
        ports = lab.ports | {"kafka": [it.port for it in lab.nodes]}
        return int(ports[PROTOCOLS[protocol].listener][node % len(lab.nodes)])

    name = name_of(writer, reader, seed)
    protocol = DETOURS[writer][0] if writer in DETOURS else writer
    sent = draw(Random(name), protocol)
    lab.walser("amqp", "queue", "declare", name)
    if "nats" in (writer, reader):
        lab.walser("service", "declare", f"{name}.>", "--topic", name)
    reading = PROTOCOLS[reader].read(port(reader, turn), name)
    next(reading)
    if writer in DETOURS:
        DETOURS[writer][1](lab, port(protocol, turn + 1), name, sent)
    else:
        PROTOCOLS[writer].write(port(writer, turn + 1), name, sent)
    [found] = reading
    if found is None:
        raise RuntimeError("no message has arrived")
    for header, value in sent.headers().items():
        expect(header, found.headers().get(arriving_name(header, protocol, reader)), value)
    expect("the broker's headers", [it for it in found.own if is_leaked(it, reader) and it not in sent.own], [])
    expect("the body", found.body, sent.body)
