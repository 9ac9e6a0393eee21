"""Measures one Walser node beside RabbitMQ's quorum queues with PerfTest, and writes docs/benchmarks/amqp.md. It needs micromamba."""

import argparse
import re
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / it) for it in ("compat/clients/amqp", "compat")]

import apps

sys.path.append(apps.site_packages())

from frames import BODY, Wire, announce, framed, method
from pika import spec
from scene import Scene

from harness import brokers, install, publishing, rabbitmq
from harness.lab import Lab, expect
from harness.publishing import cpu_seconds

WORK = install.RUNS / "amqp-bench"
# PerfTest's options for both servers.
SETTINGS = "--quorum-queue --flag persistent --size 1000 --confirm 200 --qos 200 --multi-ack-every 20"
# The number of queues of each load. Each has one publisher and one consumer.
LOADS = {"one queue": 1, "10 queues": 10}
WARM_UP_SECONDS, SECONDS = 6, 8
# A server's port and process.
Server = tuple[int, int]
Sample = dict[str, float]


def walser(cleanup: ExitStack) -> Server:
    """With its defaults."""
    lab = Lab(WORK / "walser", 1, cleanup, ["amqp"])
    lab.start()
    return lab.ports["amqp"][0], lab.brokers.process.pid


def peer(cleanup: ExitStack) -> Server:
    """With its defaults."""
    node = rabbitmq.start(WORK / "rabbitmq", cleanup)
    return node.ports["amqp"], node.pid


SERVERS = {"Walser": walser, "RabbitMQ": peer}


def mebibytes(pid: int) -> float:
    """The anonymous memory of a process."""
    return publishing.anonymous_bytes(pid) / (1 << 20)


def load(queues: int, warm_up: int, seconds: int, server: Server, cleanup: ExitStack) -> Sample:
    """Runs PerfTest. The server's CPU time is read at each of its reports."""
    options = (f"--uri amqp://127.0.0.1:{server[0]} --producers {queues} --consumers {queues} --queue-pattern bench-%d "
               f"--queue-pattern-from 1 --queue-pattern-to {queues} --time {warm_up + seconds + 10} {SETTINGS}")
    command = ["java", "-Xmx1g", "-cp", f"{apps.built('perf')}/lib/*", "com.rabbitmq.perf.PerfTest", *options.split()]
    process = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, encoding="utf-8", errors="replace"))
    cleanup.callback(process.kill)
    began, cpu, confirmed, received, tails = 0.0, 0.0, 0.0, 0.0, list[float]()
    last = 0.0
    for line in process.stdout or ():
        if not (found := re.search(r"time ([\d.]+) s", line)):
            continue
        now, rates = float(found[1]), {name: int(rate) for name, rate in re.findall(r"(\w+): (\d+) msg/s", line)}
        if not began:
            if now > warm_up - 0.5:
                began, cpu = now, cpu_seconds(server[1])
        else:
            expect("nacks", rates.get("nacked", 0), 0)
            confirmed += rates.get("confirmed", 0) * (now - last)
            received += rates.get("received", 0) * (now - last)
            tails += [int(it) / 1000 for it in re.findall(r"95th/99th\S* consumer latency: (?:\d+/){4}(\d+)", line)]
            if now > began + seconds - 0.5:
                count = min(confirmed, received)
                return {"rate": count / (now - began), "per_cpu": count / (cpu_seconds(server[1]) - cpu), "p99_ms": statistics.median(tails)}
        last = now
    raise RuntimeError("PerfTest has ended early")


def message(queue: str) -> bytes:
    """The frames of a small message."""
    return bytes(announce(queue, 16) + framed(BODY, bytes(16)))


def many_queues(scene: Scene, numbers: range) -> None:
    """Declares queues through several connections, and gives each a message."""
    def declare(part: range) -> None:
        wire = Wire(scene).open()
        wire.call(spec.Confirm.Select(), spec.Confirm.SelectOk)
        for number in part:
            wire.call(spec.Queue.Declare(queue=f"q{number}", durable=True), spec.Queue.DeclareOk)
            wire.send(message(f"q{number}"))
            wire.wait(spec.Basic.Ack)

    with ThreadPoolExecutor(50) as pool:
        list(pool.map(declare, [numbers[it::50] for it in range(50)]))


def backlog(scene: Scene, numbers: range) -> None:
    """Fills one queue. The frames are made once, since PerfTest would take minutes."""
    wire, step, confirmed = Wire(scene).open(), 5000, 0
    wire.call(spec.Queue.Declare(queue="backlog", durable=True), spec.Queue.DeclareOk)
    wire.send(method(spec.Confirm.Select(nowait=True)))
    batch = message("backlog") * step
    for sent in range(step, len(numbers) + 1, step):
        wire.send(batch)
        while confirmed < (sent - 4 * step if sent < len(numbers) else sent):
            confirmed = max(confirmed, wire.wait(spec.Basic.Ack).delivery_tag)
    expect("the depth", scene.counts("backlog")[0], numbers.stop)


SIZES = {"queues": (many_queues, 10_000), "waiting messages": (backlog, 10_000_000)}


def size(fill: Callable[[Scene, range], None], count: int, server: Server, cleanup: ExitStack) -> Sample:
    """The growth of the memory after a tenth, and after all."""
    scene, before, began = Scene("bench", [server[0]], cleanup), mebibytes(server[1]), time.monotonic()
    fill(scene, range(count // 10))
    tenth = mebibytes(server[1]) - before
    fill(scene, range(count // 10, count))
    return {"count": count, "tenth_mib": tenth, "all_mib": mebibytes(server[1]) - before, "seconds": time.monotonic() - began}


def publish(found: dict[tuple[str, str], list[Sample]]) -> None:
    """Saves the figures."""
    def spread(key: tuple[str, str], name: str, digits: int = 0) -> str:
        return publishing.spread([it[name] for it in found[key]], digits)

    def ratio(key: tuple[str, str], name: str) -> str:
        own, other = (statistics.median(it[name] for it in found[key[0], server]) for server in ("Walser", key[1]))
        return f"{own / other:.2f}" * (key[1] != "Walser")

    loads = [["load", "server", "messages per second", "per CPU second", "Walser to it, per CPU second", "p99 in ms",
              "Walser to it, p99 in ms"]]
    loads += [[*key, spread(key, "rate"), spread(key, "per_cpu"), ratio(key, "per_cpu"), spread(key, "p99_ms", 1), ratio(key, "p99_ms")]
              for key in found if key[0] in LOADS]
    sizes = [["what", "how many", "MiB after a tenth", "MiB after all", "seconds to make"]]
    sizes += [[key[0], f"{found[key][0]['count']:,.0f}", *(spread(key, it, 1) for it in ("tenth_mib", "all_mib", "seconds"))]
              for key in found if key[0] in SIZES]
    client = re.findall(r"perf-test\D+([\d.]+)", (apps.HERE / "perf" / "pom.xml").read_text())[0]
    measured = publishing.circumstances(f"RabbitMQ {rabbitmq.VERSION}", f"PerfTest {client}", has_java=True)
    publishing.publish("amqp", [loads, sizes], measured)


def main() -> None:
    """A run of all loads publishes its figures, and refuses to start if it may not."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--quick", action="store_true", help="only print one short repeat, with a tenth of the sizes")
    parser.add_argument("--only", metavar="TEXT", help="only print the loads whose title and server have this text")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    rabbitmq.isolate(partial(apps.built, "perf"))
    repeats, times, divisor = (1, (2, 3), 10) if options.quick else (publishing.REPEATS, (WARM_UP_SECONDS, SECONDS), 1)
    is_published = options.only is None and not options.quick
    if is_published and (obstacles := publishing.obstacles(brokers.Broker.binary, repeats, is_warm=True)):
        sys.exit(f"this run cannot be published: {'; '.join(obstacles)}. --only '' prints the figures")
    turns = [(title, server, partial(load, queues, *times)) for title, queues in LOADS.items() for server in SERVERS]
    turns += [(title, "Walser", partial(size, fill, count // divisor)) for title, (fill, count) in SIZES.items()]
    found: dict[tuple[str, str], list[Sample]] = defaultdict(list)
    for title, server, measure in turns * repeats:
        if (options.only or "") in f"{title} {server}":
            with ExitStack() as cleanup:
                sample = measure(SERVERS[server](cleanup), cleanup)
            print(title, server, {name: round(value, 1) for name, value in sample.items()}, flush=True)
            found[title, server].append(sample)
    if is_published:
        publish(found)


if __name__ == "__main__":
    main()
