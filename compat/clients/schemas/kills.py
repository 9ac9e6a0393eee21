"""No id is given twice, and no acknowledged schema is lost, while the registry's leader dies again and again."""

import itertools
import json
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException
from typing import Any, NamedTuple

from clients.schemas.scene import Http, Scene, scenario
from clients.schemas.validation import REFUSED, partitions, prepare
from faults.chaos import messages
from faults.crash import wire
from harness.lab import expect, until

WRITERS, KILLS = 6, 6
# New schemas between two kills.
PROGRESS = 30


class Receipt(NamedTuple):
    """An acknowledged registration. `name` is the name of the schema, which no other has."""

    id: int
    name: str
    subject: str
    version: int


def name_in(answer: Any) -> str:
    """The name of the schema in an answer, or else the answer."""
    return str(json.loads(answer["schema"])["name"] if "schema" in answer else answer)


def faults(receipts: list[Receipt], read: Callable[[str], Any]) -> list[str]:
    """What contradicts the receipts."""
    found = [f"the id {key} is given {count} times" for key, count in Counter(it.id for it in receipts).items() if count > 1]
    for it in receipts:
        for path in (f"/schemas/ids/{it.id}", f"/subjects/{it.subject}/versions/{it.version}"):
            if (name := name_in(read(path))) != it.name:
                found.append(f"{path} has {name} instead of {it.name}")
    return found


def check_planted() -> None:
    """`faults` has to find a reused id and a lost schema."""
    first, second = Receipt(1, "A", "s", 1), Receipt(1, "A", "t", 1)
    answer = {"schema": '{"name": "A"}'}
    expect("the counts of planted faults", [len(faults([first], lambda _: answer)), len(faults([first, second], lambda _: answer)),
                                            len(faults([first], lambda _: {"error_code": 40403}))], [0, 1, 2])


def write(writer: int, nodes: list[Http], receipts: list[Receipt], over: threading.Event) -> None:
    """Two writers share each subject. Even writers repeat a failed request, and odd ones go on to another schema."""
    number = 0
    for turn in itertools.count(writer):
        if over.is_set():
            return
        name, subject, status = f"W{writer}n{number}", f"s{writer // 2}-{number // 10}", 0
        schema = {"type": "record", "name": name, "fields": []}
        with suppress(OSError, HTTPException):
            nodes[turn % len(nodes)].ask(f"PUT /config/{subject}", {"compatibility": "NONE"})
            status, answer = nodes[turn % len(nodes)].ask(f"POST /subjects/{subject}/versions", {"schema": json.dumps(schema)})
        if status == 200:
            receipts.append(Receipt(answer["id"], name, subject, answer["version"]))
        elif 0 < status < 500:
            raise RuntimeError(f"{name} is refused: {answer}")
        number += status == 200 or writer % 2
        time.sleep(0 if status == 200 else 0.05)


def leader(scene: Scene) -> Any:
    """The node that leads the registry, or None."""
    with closing(wire.Connection(scene.lab.nodes[0].port)) as connection:
        cluster = messages.metadata(connection.ask(*messages.ask_metadata()))
    address = cluster.nodes.get(next(it.leader for it in cluster.partitions if it.topic == "__schemas"))
    return next((it for it in scene.lab.nodes if it.bootstrap == address), None)


def is_whole(scene: Scene) -> bool:
    """Whether every node sees all replicas of the registry in sync."""
    for node in scene.lab.nodes:
        with closing(wire.Connection(node.port)) as connection:
            found = messages.metadata(connection.ask(*messages.ask_metadata())).partitions
        if [len(it.in_sync) for it in found if it.topic == "__schemas"] != [len(scene.lab.nodes)]:
            return False
    return True


@scenario
def no_id_twice(scene: Scene) -> None:
    """Half way, all nodes die at once. A cluster has to go on while its former leader is down."""
    check_planted()
    receipts: list[Receipt] = []
    nodes, over = scene.lab.nodes, threading.Event()

    def progress() -> None:
        goal = len(receipts) + PROGRESS
        until("new schemas", lambda: len(receipts) >= goal or any(it.done() and it.result() for it in writers))

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write, it, scene.registries, receipts, over) for it in range(WRITERS)]
        try:
            for kill in range(KILLS):
                progress()
                victim = until("a leader", lambda: leader(scene))
                victim.kill()
                if len(nodes) > 1:
                    progress()
                victim.start()
                until("replicas in sync", lambda: len(nodes) == 1 or is_whole(scene))
                if kill == KILLS // 2:
                    scene.lab.brokers.kill()
                    with ThreadPoolExecutor(len(nodes)) as starters:
                        list(starters.map(lambda it: it.start(), nodes))
                    scene.lab.brokers.settle()
            progress()
        finally:
            over.set()
    for it in writers:
        it.result()
    scene.lab.brokers.settle()
    with ThreadPoolExecutor(len(nodes)) as pool:
        found = pool.map(lambda node: faults(receipts, lambda path: node.ask(f"GET {path}")[1]), scene.registries)
    expect("the faults", [it for faults_of_node in found for it in faults_of_node], [])
    # This also covers the registrations that had no answer.
    stored: list[Any] = []
    while page := scene.registry(f"GET /schemas?offset={len(stored)}&limit=500"):
        stored += page
    expect("the counts of distinct ids and names",
           [len({it["id"] for it in stored}), len(set(map(name_in, stored)))], [len(stored)] * 2)
    print(f"    {len(receipts)} schemas are acknowledged, and {len(stored)} are stored", flush=True)


@scenario
def validation_goes_on(scene: Scene) -> None:
    """After the death of the registry's leader, a producer waits instead of failing. Foreign ids stay refused."""
    good, bad = prepare(scene)
    victim, producer = until("a leader", lambda: leader(scene)), scene.producer({"enable.idempotence": True})
    victim.kill()
    if len(scene.registries) == 1:
        victim.start()
    for partition in partitions(scene):
        expect("the outcomes", [scene.send(producer, it, partition) for it in (good, bad[-1])], ["ok", REFUSED])
    if victim.process is None:
        victim.start()
    scene.lab.brokers.settle()
    expect("the decoded values", scene.decoded(), [{"a": 5}] * len(scene.registries))
