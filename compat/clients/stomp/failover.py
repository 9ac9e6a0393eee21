"""Kills each node in turn under a producer. Every message with a receipt must survive."""

import itertools
import threading
import time
from contextlib import closing, suppress

from clients.stomp.frames import Client
from harness.lab import PATIENCE_SECONDS, Lab, expect, until

# Several queues, so that each node is likely to lead one.
QUEUES = [f"/queue/failover-{it}" for it in range(6)]
# How many receipts have to come between two events.
STEP = 5 * len(QUEUES)


def connected(client: Client) -> Client:
    """Logs in."""
    client.hello()
    client.wait("CONNECTED")
    return client


def produce(ports: list[int], receipted: list[int], stop: threading.Event) -> None:
    """Sends numbers, and changes to the next node after any failure."""
    numbers, turns = itertools.count(), itertools.cycle(ports)
    while not stop.wait(0.1):
        with suppress(OSError, RuntimeError), closing(Client(next(turns), "1.2")) as client:
            connected(client)
            while not stop.wait(0.005):
                number = next(numbers)
                client.ask("SEND", {"destination": QUEUES[number % len(QUEUES)], "persistent": "true"}, b"%d" % number)
                receipted.append(number)


def failover(lab: Lab) -> None:
    """Reads the queues only at the end, so each kill finds all messages stored."""
    lab.start()
    receipted: list[int] = []
    stop = threading.Event()
    producer = threading.Thread(target=produce, args=(lab.ports["stomp"], receipted, stop))
    producer.start()
    lab.cleanup.callback(stop.set)

    def progress(when: str) -> None:
        goal = len(receipted) + STEP
        until(f"{STEP} more receipts {when}", lambda: len(receipted) >= goal)

    progress("at the start")
    for node in lab.nodes:
        node.kill()
        if len(lab.nodes) > 1:
            progress(f"while {node.title} is down")
        node.start()
        lab.brokers.settle()
        progress(f"after the restart of {node.title}")
    stop.set()
    producer.join()
    missing, end = set(receipted), time.monotonic() + PATIENCE_SECONDS
    with closing(Client(lab.ports["stomp"][-1], "1.2")) as client:
        connected(client)
        for queue in QUEUES:
            client.subscribe(queue, headers={"id": queue})
        while missing and (frame := client.kept.pop() if client.kept else client.read(end - time.monotonic())):
            expect("a frame", frame.command == "MESSAGE" or frame, True)
            missing.discard(int(frame.body))
    expect(f"lost messages among {len(receipted)} with a receipt", sorted(missing), [])
