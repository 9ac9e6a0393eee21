"""Runs the programs of examples/auction, examples/bank and examples/alarm-clock as their READMEs say, and checks the results."""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from harness import brokers, environments, install
from harness.cases import BOTH, case
from harness.lab import PATIENCE_SECONDS, Lab, expect, until

EXAMPLES = install.ROOT / "examples"
CLIENTS = environments.of("clients/nats", "nats-python")


class Program:
    """A running file of an example. It knows all nodes."""

    def __init__(self, lab: Lab, cleanup: ExitStack, path: str, *arguments: str) -> None:
        self.path = path
        self.output = lab.work / f"{Path(path).stem}-{len(list(lab.work.glob('*.out')))}.out"
        urls = ",".join(f"nats://127.0.0.1:{port}" for port in lab.ports["nats"])
        with self.output.open("wb") as output:
            self.process = subprocess.Popen([sys.executable, EXAMPLES / path, *arguments], stdout=output,
                                            stderr=output, env=os.environ | {"NATS_URL": urls})
        cleanup.callback(self.kill)

    def kill(self) -> None:
        """Ends it, if it still runs."""
        self.process.kill()
        self.process.wait()

    def result(self, code: int = 0) -> str:
        """All that it prints until it ends with this exit code."""
        found = self.process.wait(PATIENCE_SECONDS)
        expect(f"the exit code of {self.path}, which printed {self.output.read_text()[-600:]!r}", found, code)
        return self.output.read_text()


def declare(lab: Lab, example: str) -> None:
    """Runs the declarations in an example's README."""
    for line in re.findall(r"^walser (service declare .*)", (EXAMPLES / example / "README.md").read_text(), re.MULTILINE):
        lab.walser(*shlex.split(line))


def await_worker(lab: Lab, subject: str, harmless: str) -> None:
    """Repeats a call that changes nothing until it is answered."""
    until(f"a worker for {subject}", lambda: lab.run("service", "call", subject, harmless).returncode == 0)


def auction(lab: Lab, cleanup: ExitStack) -> None:
    """The bidders compare what they saw with the accepted bids. The topic has to agree with them."""
    for _ in range(2):
        Program(lab, cleanup, "auction/auctioneer.py")
    await_worker(lab, "auction.nothing", '{"price": 0}')
    verdict, delay = Program(lab, cleanup, "auction/bidders.py").result().splitlines()[-2:]
    prices = [json.loads(it["value"])["price"] for it in lab.walser("topic", "consume", "prices")]
    expect("the prices in the topic", prices, sorted(set(prices)))
    expect("the verdict", verdict, f"Sold for {max(prices, default=0)}. All 10 bidders saw all {len(prices)} prices, in order.")
    print(f"    {len(prices)} prices. {delay}", flush=True)


def bank(lab: Lab, cleanup: ExitStack) -> None:
    """Transfers count once: with a second run, without a worker at first, and side by side."""
    transfer = partial(Program, lab, cleanup, "bank/transfer.py")
    worker = Program(lab, cleanup, "bank/accounts.py")
    await_worker(lab, "account.ada", "0")
    lab.walser("service", "call", "account.ada", "100")
    expect("a transfer", transfer("rent", "ada", "bob", "30").result(), "ada has 70\nbob has 30\n")
    worker.kill()
    again, refused, *small = (transfer(name, "ada", "bob", amount) for name, amount in
                              (("rent", "30"), ("car", "500"), ("tea", "1"), ("tea", "1"), ("cake", "2")))
    Program(lab, cleanup, "bank/accounts.py")
    expect("a repeated transfer", again.result(), "ada has 70\nbob has 30\n")
    expect("an overdraft", refused.result(code=1), "ada: not enough money\n")
    outputs = [it.result() for it in small]
    expect("the second of two equal transfers", outputs[1], outputs[0])
    expect("the last transfer", transfer("refund", "bob", "ada", "33").result(), "bob has 0\nada has 100\n")


def alarm_clock(lab: Lab, cleanup: ExitStack) -> None:
    """An alarm outlives the worker and all nodes. A cancelled one, which would be due before it, stays silent."""
    first = Program(lab, cleanup, "alarm-clock/clock.py")
    await_worker(lab, "alarm.ada", "egg off")
    for order in ("egg 3", "egg off", "tea 3"):
        lab.walser("service", "call", "alarm.ada", order)
    first.kill()
    expect("what rang early", first.output.read_text(), "")
    lab.brokers.kill()
    for node in lab.nodes:
        node.spawn()
    second = Program(lab, cleanup, "alarm-clock/clock.py")

    def rings() -> set[str]:
        # A leader may still change after the restart, and then the alarm may ring twice.
        return set(re.findall("Ring! (.*)\n", second.output.read_text()))

    until("the alarm", rings)
    await_worker(lab, "alarm.ada", "egg off")
    expect("the alarms", rings(), {"ada: tea"})
    until("all nodes", lambda: all(brokers.serving(node.port) for node in lab.nodes))


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["nats"])


@pytest.mark.parametrize(("example", "check", "nodes"), [
    case(example, check, name=example, nodes=nodes, marks=["ci"] * (nodes == 1))
    for nodes in BOTH for example, check in {"auction": auction, "bank": bank, "alarm-clock": alarm_clock}.items()])
def test_example(cluster, example, check):
    cluster.start()
    declare(cluster, example)
    check(cluster, cluster.cleanup)
