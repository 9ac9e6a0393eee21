"""Kafka Connect in distributed mode: a file source and a file sink on two workers, while the file grows.

The worker with the source task is killed, and then a node. Every line must reach the topic and the sink's file. With
exactly-once support, the topic must have each line once.
"""

import collections
import http.client
import json
from typing import Any

from harness import brokers
from clients.programs.stage import Fault, Program, Stage, expect, whole_lines

CONVERTER = "org.apache.kafka.connect.storage.StringConverter"


def rest(worker: str, path: str, body: dict[str, object] | None = None) -> Any:
    """Gets a resource of a worker, or puts it."""
    connection = http.client.HTTPConnection(worker, timeout=100)
    try:
        connection.request("PUT" if body else "GET", path, json.dumps(body) if body else None,
                           {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
            raise Fault(f"{path}: {response.status} {response.read().decode()}")
        return json.load(response)
    except (OSError, http.client.HTTPException) as error:
        raise Fault(f"{path}: {error}") from error
    finally:
        connection.close()


def start_worker(stage: Stage, name: str, support: str) -> tuple[str, Program]:
    """Returns its address too, which is its id."""
    address = f"127.0.0.1:{brokers.free_port()}"
    settings = {
        "bootstrap.servers": stage.bootstrap, "group.id": "workers", "listeners": f"http://{address}",
        "key.converter": CONVERTER, "value.converter": CONVERTER, "plugin.discovery": "service_load",
        "exactly.once.source.support": support, "offset.flush.interval.ms": 1000, "offset.storage.partitions": 3,
        "scheduled.rebalance.max.delay.ms": 0, "consumer.session.timeout.ms": 10_000,
        "consumer.isolation.level": "read_committed",
    }
    for store in ("config", "offset", "status"):
        settings |= {f"{store}.storage.topic": f"connect-{store}", f"{store}.storage.replication.factor": stage.nodes}
    return address, stage.java(name, "org.apache.kafka.connect.cli.ConnectDistributed", stage.properties(name, settings))


def check(stage: Stage, support: str) -> str:
    """Copies a file with this `exactly.once.source.support`."""
    stage.create("lines")
    records = stage.follow("lines")
    source, sink = stage.work / "source.txt", stage.work / "sink.txt"
    source.touch()
    workers = dict(start_worker(stage, name, support) for name in ("first", "second"))
    first, second = workers
    stage.eventually(lambda: rest(first, "/connectors/source/config", {
        "connector.class": "FileStreamSource", "file": str(source), "topic": "lines",
        "exactly.once.support": "required" if support == "enabled" else "requested"}))
    stage.eventually(lambda: rest(second, "/connectors/sink/config", {
        "connector.class": "FileStreamSink", "file": str(sink), "topics": "lines"}))
    lines: list[str] = []

    def write() -> None:
        lines.append(f"line {len(lines)}")
        with open(source, "a", encoding="utf-8") as file:
            file.write(lines[-1] + "\n")

    def catch_up(more: int = 20) -> None:
        wanted = {f"line {number}" for number in range(len(lines) + more)}
        stage.eventually(lambda: expect("lines that the sink lacks", len(wanted - set(whole_lines(sink))), 0))

    with stage.repeating(write, 0.02):
        catch_up()
        victim = rest(first, "/connectors/source/tasks/0/status")["worker_id"]
        workers.pop(victim).kill()
        catch_up()
        stage.kill_node(catch_up)
        catch_up()
    catch_up(0)
    stage.eventually(lambda: expect("the topic", {record.value().decode() for _, record in records}, set(lines)))
    if support == "enabled":
        expect("copies in the topic", collections.Counter(record.value().decode() for _, record in records),
               collections.Counter(lines))
    for name in ("source", "sink"):
        expect(f"the {name} task", rest(next(iter(workers)), f"/connectors/{name}/tasks/0/status")["state"], "RUNNING")
    return f"{len(lines)} lines, none lost, {len(records) - len(lines)} repeated in the topic"


def at_least_once(stage: Stage) -> str:
    """The default of Connect."""
    return check(stage, "disabled")


def exactly_once(stage: Stage) -> str:
    """Source tasks write in transactions."""
    return check(stage, "enabled")
