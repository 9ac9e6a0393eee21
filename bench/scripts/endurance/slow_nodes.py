"""One disk of three hangs or is slow, while three writers send one message at a time. Each node leads for one of them."""

import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import pairwise

import confluent_kafka
import pika
from servers import WORK, Servers

from faults.contract.machine import SHIM, Faults
from harness import publishing, rabbitmq
from harness.lab import until

NODES = range(3)
FAULT_FILES = [WORK / f"faults-{node}" for node in NODES]
HEALTHY = Faults(sync_ms=2)
CONTROL = Faults(sync_ms=300)
EVENTS = {"syncs hang": Faults(sync_ms=3_600_000), "syncs take 50 ms": Faults(sync_ms=50)}
BODY = bytes(1000)
# A writer's pause after each acknowledgement. Without it, the writers would compete for the cores.
PAUSE_SECONDS = 0.002
WARM_SECONDS = 30
HEALTHY_SECONDS = 3
# The rate counts between these seconds of a fault.
RATE_FROM = 10
RATE_UNTIL = 13
# Kafka drops a follower after 30 seconds.
FAULT_SECONDS_MAX = 40
RETURN_SECONDS_MAX = 180

# Sends a message, and tells whether it was acknowledged.
Send = Callable[[], bool]
# Makes new topics or queues with a name, and their writers. These connect through the given node.
Writers = Callable[[str, int, ExitStack], list[Send]]


@dataclass
class Result:
    """What the writer saw that was hit hardest, and the longer pause of the other two."""

    pause_seconds: float
    others_pause_seconds: float
    share_of_rate: float


def environments() -> list[dict[str, str]]:
    """The variables that give each node a healthy disk that can be slowed."""
    for path in FAULT_FILES:
        HEALTHY.save(path)
    return [{"LD_PRELOAD": str(SHIM.ready() / "machine.so"), "MACHINE_FAULTS": str(path)} for path in FAULT_FILES]


def kafka_writers(servers: Servers, *settings: str) -> Writers:
    """librdkafka's idempotent producers."""
    def writer(topic: str, partition: int) -> Send:
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": servers.bootstrap, "linger.ms": 0, "enable.idempotence": True, "log_level": 0})

        def send() -> bool:
            errors: list[object] = []
            producer.produce(topic, BODY, partition=partition, on_delivery=lambda error, _: errors.append(error))
            while not errors:
                producer.poll(1)
            return errors == [None]

        return send

    def spread_topic(name: str) -> str:
        """A node that has just returned may lead none of a new topic, or too much of it."""
        topic = f"{name}-{time.monotonic_ns()}"
        servers.create(topic, len(NODES), "min.insync.replicas=2", *settings)
        until("all replicas to be in sync", lambda: servers.is_in_sync(topic), RETURN_SECONDS_MAX)
        partitions = json.loads(servers.walser("topic", "describe", topic).stdout)[0]["partitions"]
        if len({it["leader"] for it in partitions}) == len(NODES):
            return topic
        servers.walser("topic", "delete", "--yes", topic)
        time.sleep(1)
        return ""

    def writers(name: str, _: int, cleanup: ExitStack) -> list[Send]:
        topic = until("a leader on each node", lambda: spread_topic(name), RETURN_SECONDS_MAX)
        cleanup.callback(servers.walser, "topic", "delete", "--yes", topic)
        cleanup.callback(until, "the node to return", lambda: servers.is_in_sync(topic), RETURN_SECONDS_MAX)
        return [writer(topic, partition) for partition in NODES]

    return writers


def rabbitmq_writers(nodes: list[rabbitmq.RabbitMq]) -> Writers:
    """Pika's publishers with confirms."""
    def connect(node: int) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", nodes[node].ports["amqp"], heartbeat=0))

    def writer(queue: str, leader: int, connection: pika.BlockingConnection) -> Send:
        with connect(leader) as declaring:
            arguments = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
            declaring.channel().queue_declare(queue, durable=True, arguments=arguments)
        channel = connection.channel()
        channel.queue_declare(queue, passive=True)
        channel.confirm_delivery()

        def send() -> bool:
            try:
                channel.basic_publish("", queue, BODY, pika.BasicProperties(delivery_mode=2), mandatory=True)
            except pika.exceptions.NackError:
                return False
            return True

        return send

    return lambda name, via, cleanup: [writer(f"{name}-{node}", node, cleanup.enter_context(connect(via))) for node in NODES]


def write(send: Send, times: list[float], is_over: threading.Event) -> None:
    """Notes the time of each acknowledgement."""
    while not is_over.wait(PAUSE_SECONDS):
        if send():
            times.append(time.monotonic())


def rate(times: list[float], start: float, end: float) -> float:
    """Acknowledgements a second."""
    return sum(start <= it < end for it in times) / (end - start)


def play(writers: Writers, faults: Faults, node: int, warm_seconds: float) -> Result:
    """The fault lasts until the rate is measured and all writers go on, or for the longest time."""
    is_over = threading.Event()
    times: list[list[float]] = [[] for _ in NODES]
    with ExitStack() as cleanup, ThreadPoolExecutor(len(NODES)) as pool:
        sends = writers(f"run-{time.monotonic_ns()}", (node + 1) % len(NODES), cleanup)
        running = [pool.submit(write, send, own, is_over) for send, own in zip(sends, times, strict=True)]
        try:
            until("the first acknowledgements", lambda: all(times))
            time.sleep(warm_seconds + HEALTHY_SECONDS)

            began = time.monotonic()
            faults.save(FAULT_FILES[node])
            time.sleep(RATE_UNTIL)
            while time.monotonic() < began + FAULT_SECONDS_MAX and any(it[-1] < began + RATE_FROM for it in times):
                time.sleep(0.05)
            ended = time.monotonic()
        finally:
            HEALTHY.save(FAULT_FILES[node])
            is_over.set()
        for writer in running:
            writer.result()

    marks = ([began, *(it for it in own if began < it < ended), ended] for own in times)
    *_, others_pause, pause = sorted(max(later - earlier for earlier, later in pairwise(own)) for own in marks)
    share = min(rate(it, began + RATE_FROM, began + RATE_UNTIL) / rate(it, began - HEALTHY_SECONDS, began) for it in times)
    return Result(pause, others_pause, share)


def waits_for_syncs(writers: Writers) -> bool:
    """Whether an acknowledgement is late while all disks are slow. That shows that the faults reach the server."""
    with ExitStack() as cleanup:
        send = writers(f"control-{time.monotonic_ns()}", 0, cleanup)[0]
        send()
        for path in FAULT_FILES:
            CONTROL.save(path)
            cleanup.callback(HEALTHY.save, path)

        began = time.monotonic()
        send()
        return time.monotonic() - began >= CONTROL.sync_ms / 1000


def row(title: str, writers: Writers, warm_seconds: float = 0) -> list[str]:
    """Each event hits each node once."""
    cells = [title]
    for event, faults in EVENTS.items():
        results = []
        for node in NODES:
            results.append(play(writers, faults, node, warm_seconds))
            warm_seconds = 0
            print(title, event, results[-1], flush=True)
        cells.append(publishing.spread([it.pause_seconds for it in results], 2))
        cells.append(publishing.spread([it.others_pause_seconds for it in results], 2))
        cells.append(publishing.spread([it.share_of_rate for it in results], 2))
    return [*cells, "yes" if waits_for_syncs(writers) else "no"]


def table(names: list[str]) -> publishing.Table:
    """A row for each server."""
    WORK.mkdir(parents=True, exist_ok=True)
    rows = [["server", *(f"{event}: {figure}" for event in EVENTS for figure in ("pause in s", "pause of the others in s", "rate")), "waits for syncs"]]
    for name in names:
        with ExitStack() as cleanup:
            if name == "RabbitMQ":
                nodes = rabbitmq.start_cluster(WORK, cleanup, environments())
                rows.append(row("RabbitMQ, quorum queues", rabbitmq_writers(nodes), HEALTHY_SECONDS))
                continue

            servers = Servers(name, len(NODES), cleanup, environments())
            if name == "Kafka":
                rows.append(row("Kafka, without syncs", kafka_writers(servers), WARM_SECONDS))
                rows.append(row("Kafka, `flush.messages=1`", kafka_writers(servers, "flush.messages=1")))
            else:
                rows.append(row(name, kafka_writers(servers), HEALTHY_SECONDS))
    return rows
