"""The classic case: an order is paid and its points are credited, or neither, whoever crashes at whichever step."""

import sqlite3
import sys
from contextlib import closing

from clients.rocketmq.apps import HERE, Process
from clients.rocketmq.lab import Lab, expect, until

STEPS = ("check", "send", "pay", "commit", "rollback", "credit", "ack")
SERVICES = ("orders", "points")


def orders(lab: Lab) -> None:
    """Kills each service, and all nodes at once, before each step."""
    def query(service: str, sql: str = "SELECT name FROM outcomes WHERE outcome = 'paid'") -> set[str]:
        with closing(sqlite3.connect(lab.work / f"{service}.db", timeout=60)) as database:
            return {name for name, in database.execute(sql)}

    def start(service: str) -> Process:
        return lab.spawn(service, [sys.executable, str(HERE / "shop.py"), service, lab.endpoints])

    def restart(victim: str) -> None:
        if victim == "broker":
            lab.brokers.kill()
            for node in lab.nodes:
                node.spawn()
            until("the broker", lambda: lab.walser("topic", "describe", "paid"))
            lab.brokers.settle()
        else:
            running[victim].kill()
            running[victim] = start(victim)

    def place(order: str, victim: str) -> None:
        running["orders"].tell(order)
        until(order, (lab.work / f"{order}.waits").exists)
        restart(victim)
        (lab.work / f"{order}.go").touch()
        if victim != "orders":
            until(f"the end of {order}", lambda: running["orders"].lines(f"finished {order}"))
        if victim == "broker":
            # The Python client can take minutes to listen for checks again.
            restart("orders")

    lab.create("paid")
    for service in SERVICES:
        query(service, "CREATE TABLE outcomes (name PRIMARY KEY, outcome)")
    running = {service: start(service) for service in SERVICES}
    for step in STEPS:
        for victim in (*SERVICES, "broker"):
            place(f"{step}-{victim}", victim)
    until("the check of an unpaid order", lambda: "pay-orders" in query("orders", "SELECT name FROM outcomes"))
    paid = query("orders")
    expect("orders that crashed around the payment", paid & {"pay-orders", "commit-orders"}, {"commit-orders"})
    until("the points", lambda: query("points") >= paid)
    expect("orders with points", query("points"), paid)
    expect("orders with a message", set(lab.values("paid")), paid)
    for process in running.values():
        process.kill()
