"""Runs random client programs against Walser and against the leading peer of a protocol, and prints each difference."""

import argparse
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(1, str(HERE.parents[1]))

from harness import brokers, install, natsserver, rabbitmq

CLIENTS = install.python_tool("amqp-python", HERE.parents[1] / "clients/amqp/requirements.txt")
sys.path.append(str(next(CLIENTS.ready().glob("lib/python*/site-packages"))))

import channels
import exchanges
import lives
import pulls
import receipts
import sessions
import subjects
from engine import Pair, Step

from clients.mqtt.lab import mosquitto, start_mosquitto
from harness.lab import Lab

MODELS = {"nats": subjects.MODEL, "mqtt": sessions.MODEL, "amqp": exchanges.MODEL, "amqp-channels": channels.MODEL}
ROCKETMQ = {"remoting": pulls.MODEL, "grpc": receipts.MODEL}
WORK = install.RUNS / "peers"


def start_peer(protocol: str, cleanup: ExitStack) -> int:
    """Returns its port."""
    if protocol == "mqtt":
        return int(start_mosquitto(WORK / "mosquitto", cleanup)[0])
    peer = natsserver.start(WORK / "nats-server", cleanup) if protocol == "nats" else rabbitmq.start(WORK / "rabbitmq", cleanup)
    return int(peer.ports[protocol])


def start(protocol: str, nodes: int, cleanup: ExitStack) -> tuple[Lab, Pair | lives.Pair]:
    """Starts Walser and the peer."""
    if protocol in ROCKETMQ:
        listeners = ["rocketmq.remoting", "rocketmq"]
        lab = Lab(WORK / protocol, nodes, cleanup, listeners)
        lab.start(lives.WALSER_SETTINGS)
        apache = lives.start_apache(WORK / f"apache-{protocol}", cleanup, protocol == "grpc")
        return lab, lives.Pair(ROCKETMQ[protocol], apache, [lab.ports[it][-1] for it in listeners])
    if protocol == "amqp-channels":
        lab = Lab(WORK / protocol, nodes, cleanup, ["amqp", "amqp.management"])
        lab.start()
        peer = rabbitmq.start(WORK / "rabbitmq-channels", cleanup, ["amqp", "management"])
        return lab, Pair(MODELS[protocol], [*peer.ports.values()], [*lab.ports["amqp"], lab.ports["amqp.management"][0]])
    lab = Lab(WORK / protocol, nodes, cleanup, [protocol])
    lab.start()
    if protocol == "mqtt":
        lab.walser("topic", "create", "mqtt", "--partitions=1")
    return lab, Pair(MODELS[protocol], [start_peer(protocol, cleanup)], lab.ports[protocol])


def run(protocol: str, options: argparse.Namespace, cleanup: ExitStack) -> bool:
    """Whether all programs of a protocol have had the same results."""
    (lab, pair), steps = start(protocol, options.nodes, cleanup), 0
    programs: list[tuple[int, list[Step]]] = []
    while steps < options.steps:
        seed = options.seed + len(programs)
        programs.append((seed, pair.model.draw(random.Random(seed))))
        steps += len(programs[-1][1])
    differing: list[int] = []

    def play(seed: int, program: list[Step]) -> int:
        if len(differing) >= options.differences:
            return 0
        if found := pair.find(program):
            differing.append(seed)
            print(f"{protocol} differs with --seed {seed}:\n{found}\n", end="", flush=True)
        return len(program)

    with ThreadPoolExecutor(options.parallel) as pool:
        played = sum(pool.map(lambda it: play(*it), programs))
    lab.brokers.stop()
    print(f"{protocol}: {played:,} steps from seed {options.seed}, {len(differing)} programs differ", *lab.brokers.complaints(), flush=True)
    return played > 0 and not differing and not lab.brokers.complaints()


def main() -> int:
    """Returns 1 if a program differs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--protocol", choices=[*MODELS, *ROCKETMQ], nargs="+", default=[*MODELS, *ROCKETMQ])
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    parser.add_argument("--steps", type=int, default=100_000, help="for each protocol")
    parser.add_argument("--seed", type=int, default=1, help="of the first program")
    parser.add_argument("--parallel", type=int, default=8, help="programs at a time")
    parser.add_argument("--differences", type=int, default=5, help="no program begins after so many")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    if {"amqp", "amqp-channels", *ROCKETMQ} & {*options.protocol}:
        installers = {"mqtt": mosquitto, "nats": natsserver.server} | dict.fromkeys(ROCKETMQ, lives.prepare)
        rabbitmq.isolate(lambda: [installers[it]() for it in options.protocol if it in installers])
    outcomes = []
    for protocol in options.protocol:
        with ExitStack() as cleanup:
            outcomes.append(run(protocol, options, cleanup))
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
