"""The event for rule 10: three equal workers of each kind compete for jobs, one at each node."""

import itertools
import socket
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing

from faults.bounds import crowd, frames
from faults.contract import clients, guarantees, streams
from faults.contract.events.event import Event
from faults.contract.machine import Machine
from faults.contract.stage import Stage
from faults.contract.ways import table
from faults.contract.ways.table import Crew

# So many that a choice by hash or by chance stays below the limit.
JOBS = 600
# Jobs come one by one, so that the workers wait for each.
JOB_PAUSE_SECONDS = 0.015
# The body of a job that shows whether the workers are there.
TRIAL = "trial"


class Workers:
    """The process of a crew, and the jobs that each of its workers has taken."""

    def __init__(self, stage: Stage, crew: Crew, hosts: list[str]) -> None:
        self.present: set[str] = set()
        # The worker that has taken each job first.
        self.takers: dict[str, str] = {}
        self.process = clients.start_program("crew.py", [crew.kind, *hosts], stage.home / f"{crew.jobs}.log")
        threading.Thread(target=self._listen, args=(self.process,), daemon=True).start()

    def _listen(self, process: subprocess.Popen[str]) -> None:
        for line in process.stdout or ():
            worker, _, job = line.strip().partition(" ")
            if job == TRIAL:
                self.present.add(worker)
            elif job.isdecimal():
                self.takers.setdefault(job, worker)

    def close(self) -> None:
        """Ends the workers."""
        clients.kill_program(self.process)


def provide(node: Machine, crew: Crew, queue_arguments: dict[str, object]) -> None:
    """One partition gives the broker the least to spread."""
    if table.WAYS[crew.way].store == table.STREAM:
        streams.provide(node, crew.jobs, max_ack_pending=JOBS)
    elif crew.kind != "nats-plain":
        node.web("POST topics", {"name": crew.jobs, "partitions": 1})
    if table.WAYS[crew.way].store == table.QUEUE:
        node.web("POST amqp/queues", {"vhost": "/", "name": crew.jobs, "arguments": queue_arguments})
    if crew.kind == "nats-stored":
        node.output("service", "declare", f"{crew.jobs}.>", f"--topic={crew.jobs}")


def sender(node: Machine, crew: Crew, cleanup: ExitStack) -> Callable[[str], None]:
    """A function that sends one job. Each has a key or subject of its own, so that no order binds it to a worker."""
    keys = itertools.count()
    if crew.kind != "nats-plain":
        return lambda job: node.web(f"POST topics/{crew.jobs}/records", {"records": [{"key": f"k{next(keys)}", "value": job}]})
    connection = cleanup.enter_context(socket.create_connection((node.host, crowd.PORTS["nats"])))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(frames.NATS_OPEN)
    return lambda job: connection.sendall(f"PUB {crew.jobs}.k{next(keys)} {len(job)}\r\n{job}\r\n".encode())


def shares_of(stage: Stage, node: Machine, crew: Crew) -> list[int]:
    """The jobs of each worker. A worker that gets no trial job within the patience takes part all the same."""
    hosts = [it.host for it in stage.nodes]
    with ExitStack() as cleanup:
        workers, send = cleanup.enter_context(closing(Workers(stage, crew, hosts))), sender(node, crew, cleanup)
        ends = time.monotonic() + stage.patience
        while len(workers.present) < len(hosts) and time.monotonic() < ends:
            send(TRIAL)
            time.sleep(0.1)

        for job in range(JOBS):
            send(str(job))
            time.sleep(JOB_PAUSE_SECONDS)
        ends = time.monotonic() + stage.patience
        while len(workers.takers) < JOBS and time.monotonic() < ends:
            time.sleep(0.1)
    taken = Counter(workers.takers.values())
    return [taken[str(number)] for number in range(len(hosts))]


def compete(stage: Stage, node: Machine, queue_arguments: dict[str, object] | None = None) -> None:
    """One node leads all partitions and takes all jobs, which favours the worker at that node."""
    stage.lead(node)
    stage.rest()
    for crew in (it for it in table.CREWS.values() if table.WAYS[it.way] in stage.ways):
        provide(node, crew, queue_arguments or {})
        shares = shares_of(stage, node, crew)
        stage.note(f"the workers of {crew.kind} have taken {shares} jobs, and node {node.number} leads")
        stage.tried.add((crew.way, guarantees.EVEN))
        if complaint := guarantees.unevenness(shares, JOBS):
            stage.blame(guarantees.EVEN, f"{crew.kind}: {complaint}", [table.WAYS[crew.way]])
    stage.tell("work")


EVENTS = [Event("workers", "Three equal workers of each kind compete for 600 jobs, one at each node.", compete,
                "The cluster has no trouble.", leaves_whole=False, has_workers=True)]
