"""Runs seeded random JetStream programs on Walser and on nats-server, step by step. Their answers must be the same.

A program ends at its first difference, and leaves a file with all its steps and answers.
"""

import argparse
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clients.nats.wire import Client
from harness import brokers, install, natsserver
from harness.lab import Lab, expect
from peers.jetstream.programs import WEIGHTS, Step, program
from peers.jetstream.session import Session

WORK = install.RUNS / "peers-jetstream"
# A server may apply the consequences of a step, such as a removal after an acknowledgement, after its answer.
SETTLE_SECONDS = 2
# The steps that follow a deleted message or a full stream matter most, so programs are long rather than many.
LENGTH = 150
# How often nats-server may try to give Walser's answer too.
REPLAYS = 5
ANSWER, STATE = "answer to", "state after"


class Difference(NamedTuple):
    """`what` is ANSWER or STATE, and `number` is the step's."""

    what: str
    number: int
    expected: object
    found: object


def settled_states(peer: Session, tested: Session) -> tuple[object, object]:
    """The states of both servers, once they agree or the time is over."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while True:
        states = peer.state(), tested.state()
        if states[0] == states[1] or time.monotonic() > deadline:
            return states
        time.sleep(0.01)


def first_difference(steps: Sequence[Step], peer: Session, tested: Session, transcript: list[str]) -> Difference | None:
    """None if all answers and states agree. Appends the steps to `transcript`."""
    for number, step in enumerate(steps):
        transcript.append(f"{number}: {step.kind} {step.arguments}")
        what, (expected, found) = ANSWER, (peer.perform(step), tested.perform(step))
        if expected == found:
            transcript.append(f"    answer: {found}")
            what, (expected, found) = STATE, settled_states(peer, tested)
        if expected != found:
            return Difference(what, number, expected, found)
        transcript.append(f"    state: {found}")
    return None


def sessions(ports: Sequence[int], stream: str, cleanup: ExitStack) -> list[Session]:
    """A new connection to each server. `cleanup` deletes the stream."""
    opened = []
    for port in ports:
        client = cleanup.enter_context(closing(Client(port)))
        client.hello()
        opened.append(Session(client, stream))
        cleanup.callback(opened[-1].destroy)
    return opened


def prove_comparison(ports: Sequence[int]) -> None:
    """Plants a message in only one of the streams. The comparison has to find it."""
    with ExitStack() as cleanup:
        peer, tested = sessions(ports, "PLANTED", cleanup)
        for session in (peer, tested):
            expect("the creation of a stream", session.create({}).get("error"), None)
        tested.publish("a.x", size=1, headers={}, condition="", error=0)
        difference = first_difference([Step("get", {"last_by_subj": "b.x"})], peer, tested, [])
    expect("whether the comparison finds a planted message", bool(difference), True)


def replay(steps: Sequence[Step], what: str, port: int, stream: str) -> object:
    """The answer to the last step, or the state after it, on one server."""
    with ExitStack() as cleanup:
        (session,) = sessions([port], stream, cleanup)
        outcomes = [{ANSWER: session.perform(step), STATE: session.state()} for step in steps]
    return outcomes[-1][what]


def agrees(seed: int, steps: Sequence[Step], ports: Sequence[int]) -> bool:
    """Runs one program, and prints its difference."""
    transcript: list[str] = []
    with ExitStack() as cleanup:
        peer, tested = sessions(ports, f"S{seed}", cleanup)
        difference = first_difference(steps, peer, tested, transcript)
    if difference is None:
        return True

    # nats-server does not always repeat its own answers; its pending counts vary. Each answer that it can give is right.
    what, number, expected, found = difference
    if any(replay(steps[:number + 1], what, ports[0], f"S{seed}") == found for _ in range(REPLAYS)):
        print(f"seed {seed} ends at step {number}, where nats-server has more than one answer", flush=True)
        return True

    step, file = steps[number], WORK / f"seed-{seed}.txt"
    text = f"the {what} step {number}, {step.kind} {step.arguments}\n    nats-server: {expected}\n    Walser:      {found}"
    file.write_text("\n".join([*transcript, f"DIFFERS: {text}\n"]))
    print(f"seed {seed} differs in {text}\n    all steps: {file}", flush=True)
    return False


def main() -> int:
    """The retention of a program's stream is limits, workqueue or interest, as its seed modulo 3 is 0, 1 or 2."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=install.WALSER, help="the broker")
    parser.add_argument("--seed", type=int, default=1, help="of the first program")
    parser.add_argument("--programs", type=int, default=300)
    parser.add_argument("--steps", type=int, default=LENGTH, help="of each program")
    parser.add_argument("--without", nargs="+", default=[], choices=WEIGHTS, help="leave out these kinds of steps")
    parser.add_argument("--differences", type=int, default=10, help="stop after so many programs that differ")
    parser.add_argument("--peer-only", action="store_true", help="test the programs: a second nats-server takes Walser's place")
    options = parser.parse_args()
    # SIGTERM then unwinds like an interrupt, so that no server stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary = options.binary.resolve()

    with install.alone("peers-jetstream"), ExitStack() as cleanup:
        def start_peer(name: str) -> int:
            return natsserver.start(WORK / name, cleanup, natsserver.DEFAULT_JETSTREAM).ports["nats"]

        # This empties the folder, so it comes first.
        lab = Lab(WORK, 1, cleanup, ["nats"])
        if not options.peer_only:
            lab.start()
        ports = [start_peer("peer"), start_peer("second-peer") if options.peer_only else lab.ports["nats"][0]]
        prove_comparison(ports)

        verdicts = []
        for seed in range(options.seed, options.seed + options.programs):
            verdicts.append(agrees(seed, program(seed, options.steps, options.without), ports))
            if verdicts.count(False) >= options.differences:
                break
        print(f"{verdicts.count(True)} of {len(verdicts)} programs agree")
        lab.finish()
    return 0 if verdicts and all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
