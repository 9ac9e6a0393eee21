"""Writes a message through each protocol, and reads it through each. With three nodes, writer and reader use different ones.

The message has a `traceparent` and a `tracestate`. Some writers send it on a detour: through a delay, or as a dead letter.
It installs what it needs. Logs are in target/checks/pairs.
"""

import argparse
import itertools
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Last, so that `rocketmq` is the client and not the folder beside this one.
sys.path.append(str(HERE.parents[1]))

from harness import brokers, install
from harness.lab import Lab, Outcomes, expect, on_walser

sys.path.insert(1, str(next(install.python_tool("pairs-python", HERE / "requirements.txt").ready().glob("lib/python*/site-packages"))))

from clients.pairs.detours import DETOURS, SETTINGS
from clients.pairs.protocols import HEADERS, PROTOCOLS, Message

LISTENERS = sorted({it.listener for it in PROTOCOLS.values()} - {"kafka", "http"})
# Each client has exceptions of its own.
OUTCOMES = Outcomes("", [Exception])


def name_of(writer: str, reader: str) -> str:
    """The queue of a pair. It must not begin with `amqp-`, or its topic would get another name."""
    return f"from-{writer}-to-{reader}"


def cross(lab: Lab, turn: int, writer: str, reader: str, _: ExitStack) -> None:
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


def check(pairs: list[tuple[str, str]], lab: Lab) -> None:
    """All pairs on the same nodes."""
    def attempt(turn: int, pair: tuple[str, str]) -> None:
        OUTCOMES.attempt(" to ".join(pair), size, partial(cross, lab, turn, *pair), is_quiet=True)

    size = len(lab.nodes)
    lab.start(SETTINGS | {"mqtt.rules": ",".join(f"{name}/={name}" for name in itertools.starmap(name_of, pairs) if "mqtt" in name)})
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(attempt, itertools.count(), pairs))
    expect("pairs that have failed", sum(bool(OUTCOMES.found[" to ".join(it), size]) for it in pairs), 0)


def main() -> None:
    """Exits with 1 if a pair fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", default=[1, 3])
    for role, names in (("--writer", [*PROTOCOLS, *DETOURS]), ("--reader", list(PROTOCOLS))):
        parser.add_argument(role, choices=names, nargs="+", default=names)
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    pairs = list(itertools.product(options.writer, options.reader))
    for size in options.nodes:
        new_lab = partial(Lab, install.RUNS / "pairs" / f"nodes-{size}", size, protocols=LISTENERS)
        OUTCOMES.attempt(f"{len(pairs)} pairs", size, partial(on_walser, new_lab, partial(check, pairs)))
    sys.exit(OUTCOMES.has_failed())


if __name__ == "__main__":
    main()
