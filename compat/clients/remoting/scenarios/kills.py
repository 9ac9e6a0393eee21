"""Brokers and applications get SIGKILL."""

import itertools
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any

from clients.remoting.bridge import PATIENCE_SECONDS, Bridge, Delivery, Draft, now_ms
from clients.remoting.scene import JAVA, QUEUES, Member, Scene, eventually, numbered, scenario, until
from clients.remoting.sites import Site
from clients.rocketmq.classic import SERVICES, STEPS
from harness.lab import expect

# How long a node of a cluster stays down at most while a client's sends fail.
DOWN_SECONDS_MAX = 25


class Storm:
    """Kills each broker of a site in turn, once for the loads of all clients."""

    def __init__(self, site: Site, loads: int) -> None:
        self.site, self.loads = site, loads
        # The number of acknowledged sends of each load.
        self.progress: dict[str, int] = {}
        # The loads that could not send while one node of a cluster was down.
        self.stalled: set[str] = set()
        self.run = ThreadPoolExecutor(1).submit(self._run)

    def _run(self) -> None:
        # A load that fails before it begins must not keep the others waiting for ever.
        end = time.monotonic() + PATIENCE_SECONDS
        while len(self.progress) < self.loads and time.monotonic() < end:
            time.sleep(0.1)
        for number in range(len(self.site.brokers)):
            self._await_progress(PATIENCE_SECONDS)
            time.sleep(2)
            self.site.kill(number)
            if len(self.site.brokers) > 1:
                self.stalled |= self._await_progress(DOWN_SECONDS_MAX)
            self.site.revive()
        self._await_progress(PATIENCE_SECONDS)

    def _await_progress(self, seconds: float) -> set[str]:
        """Returns the loads that have not made five more sends in this time."""
        def behind() -> set[str]:
            return {name for name, count in dict(self.progress).items() if count < before.get(name, 0) + 5}

        before, end = dict(self.progress), time.monotonic() + seconds
        while behind() and time.monotonic() < end:
            time.sleep(0.1)
        return behind()


STORMS: dict[Site, Storm] = {}
JOINING = threading.Lock()


def weather(scene: Scene, **settings: Any) -> None:
    """Sends ordered, delayed and transactional messages during the kills, and checks what two groups get."""
    outcomes: dict[str, str] = {}
    line: list[str] = []
    due: dict[str, int] = {}

    def decide(step: str, message: Delivery) -> str:
        kind = message.body.partition("-")[0]
        outcome = outcomes.setdefault(message.body, "rollback" if step == "check" or kind == "declined" else "commit")
        return "unknown" if (step, kind) == ("execute", "open") else outcome

    def fail_once(message: Delivery) -> str:
        return "again" if message.body.endswith("7") and not message.retries else "done"

    producer, payer = scene.producer(**settings), scene.start("transactional", decide, group=f"{scene.name}-payer", **settings)
    consumers = [scene.consumer("ordered", **settings),
                 scene.consumer(answer=fail_once, group=f"{scene.name}-2", retry_level=1, **settings)]
    for queue, body in enumerate(warm := numbered("warm", QUEUES)):
        producer.insists(body, queue=queue)
    for consumer in consumers:
        consumer.awaits(warm)
    with JOINING:
        storm = STORMS[scene.site] = STORMS.get(scene.site) or Storm(scene.site, scene.company)
        expect("whether the kills began without this client", storm.run.done(), False)
    for number in itertools.takewhile(lambda _: not storm.run.done(), itertools.count()):
        storm.progress[scene.name] = number
        line.append(f"line-{number:05}")
        producer.insists(line[-1], queue=0)
        if (kind := ("late", "paid", "declined", "open")[number % 4]) != "late":
            payer.tries(f"{kind}-{number}", mode="transaction")
        elif (before := now_ms()) and producer.tries(Draft(f"late-{number}", level=2)):
            due[f"late-{number}"] = before + 5000
        time.sleep(0.15)
    storm.run.result()
    expect("whether sends failed for as long as one node was down", scene.name in storm.stalled, False)
    paid = [body for body, outcome in dict(outcomes).items() if outcome == "commit"]
    for consumer in consumers:
        got = consumer.awaits([*line, *due, *paid])
        expect("messages that were rolled back", [it for it in got if outcomes.get(it) == "rollback"], [])
        expect("early messages", [it for it in due if got[it].at_ms < due[it]], [])
    expect("the order of first deliveries", [it for it in dict.fromkeys(consumers[0].bodies()) if it.startswith("line")], line)
    consumers[1].awaits(2 * [it for it in line if it.endswith("7")])


@scenario("balanced")
def failover(scene: Scene) -> None:
    """Each node is killed behind a load balancer. No acknowledged message, order, delay, transaction or retry is lost."""
    weather(scene)


@scenario("listed", clients=JAVA, on_peer=False)
def failover_listed(scene: Scene) -> None:
    """The same without a load balancer: the client has all nodes as name servers, and asks for routes every 2 seconds."""
    weather(scene, servers=";".join(scene.site.names))


class Shop:
    """An order service and a points service, each in a JVM of its own. Their databases are here, and outlive them."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.orders: dict[str, str] = {}
        self.points: set[str] = set()
        # The orders that wait before their step, and those that may go on.
        self.waiting: set[str] = set()
        self.released: set[str] = set()
        self.running = {service: self.start(service) for service in SERVICES}

    def start(self, service: str) -> Member:
        """Starts a service."""
        def before(step: str, order: str) -> bool:
            """Waits for the crash if this is the order's step. Returns whether the service is still alive."""
            while order.startswith(step) and order not in self.released and not bridge.is_dead:
                self.waiting.add(order)
                time.sleep(0.05)
            return not bridge.is_dead

        bridge = Bridge(self.scene.bridge.client, self.scene.site.work / service)
        self.scene.cleanup.callback(bridge.kill)
        own = replace(self.scene, bridge=bridge)
        if service == "orders":
            return own.start("transactional", lambda step, it: (self.pay if step == "execute" else self.check)(it.body, before))
        return own.consumer(answer=lambda it: self.credit(it.body, before))

    def pay(self, order: str, before: Callable[[str, str], bool]) -> str:
        """The local transaction."""
        if not before("pay", order):
            return "unknown"
        outcome = self.orders.setdefault(order, "rollback" if order.startswith("rollback") else "commit")
        before(outcome, order)
        return "unknown" if order.startswith("check") else outcome

    def check(self, order: str, before: Callable[[str, str], bool]) -> str:
        """Cancels an order that is not paid yet. Otherwise a slow payment could follow the rollback."""
        return self.orders.setdefault(order, "rollback") if before("check", order) else "unknown"

    def credit(self, order: str, before: Callable[[str, str], bool]) -> str:
        """Credits each order once, however often its message comes."""
        if before("credit", order):
            self.points.add(order)
            before("ack", order)
        return "done"

    def crash(self, victim: str, order: str) -> None:
        """Kills a service or all brokers, and starts them again.

        The order goes on meanwhile. A check that waited for the restart could use up the broker's 15 attempts.
        """
        if victim == "broker":
            for number in range(len(self.scene.site.brokers)):
                self.scene.site.kill(number)
            self.released.add(order)
            self.scene.site.revive()
        else:
            self.running[victim].bridge.kill()
            self.released.add(order)
            self.running[victim] = self.start(victim)

    def place(self, order: str) -> bool:
        """Returns whether the half message was stored, or the service has died."""
        service = self.running["orders"]
        return service.tries(order, mode="transaction") or service.bridge.is_dead


@scenario("shop", clients=("java5",))
def orders(scene: Scene) -> None:
    """An order is paid and its points are credited, or neither. Both services and all nodes are killed before each step."""
    shop = Shop(scene)
    with ThreadPoolExecutor(1) as customer:
        for step, victim in itertools.product(STEPS, (*SERVICES, "broker")):
            order = f"{step}-{victim}"
            if step == "send":
                shop.crash(victim, order)
            placed = customer.submit(until, f"the half message of {order}", partial(shop.place, order))
            if step != "send":
                until(f"{order} to reach its step", partial(shop.waiting.__contains__, order))
                shop.crash(victim, order)
            placed.result()
    until("the check of an unpaid order", lambda: "pay-orders" in shop.orders)
    paid = {order for order, outcome in shop.orders.items() if outcome == "commit"}
    expect("orders that crashed around the payment", paid & {"pay-orders", "commit-orders"}, {"commit-orders"})
    eventually("paid orders without points", lambda: paid - shop.points, set())
    expect("orders with points", shop.points, paid)
    auditor = scene.consumer(group=f"{scene.name}-audit")
    auditor.awaits(paid)
    time.sleep(3)
    expect("orders with a message", set(auditor.bodies()), paid)
