"""An order service and a points service, each with its own database: `shop.py orders|points ENDPOINTS`.

The order service takes the names of orders on its input. Both services pause before the step that a name begins with,
so that a test can crash somebody there.
"""

import asyncio
import itertools
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import rocketmq as mq
from rocketmq.v5.client.connection import RpcClient

SERVICE, ENDPOINTS = sys.argv[1:]
CONFIG = mq.ClientConfiguration(ENDPOINTS, mq.Credentials(), request_timeout=10)


def decide(order: str, outcome: str) -> str:
    """Stores an outcome unless the order has one, and returns the one that counts."""
    with closing(sqlite3.connect(f"{SERVICE}.db", timeout=60)) as database, database:
        database.execute("INSERT OR IGNORE INTO outcomes VALUES (?, ?)", (order, outcome))
        return str(database.execute("SELECT outcome FROM outcomes WHERE name = ?", (order,)).fetchone()[0])


def before(step: str, order: str) -> None:
    """Waits for the test if this is the order's step."""
    while order.startswith(step) and not Path(f"{order}.go").exists():
        Path(f"{order}.waits").touch()
        time.sleep(0.05)


def check(message: Any) -> Any:
    """Cancels an order that is not paid yet. Otherwise a slow payment could follow the rollback."""
    before("check", order := message.body.decode())
    return mq.TransactionResolution.COMMIT if decide(order, "cancelled") == "paid" else mq.TransactionResolution.ROLLBACK


def pay(producer: Any, order: str) -> None:
    """Sends the half message, pays, and ends the transaction."""
    message, transaction = mq.Message(), producer.begin_transaction()
    message.topic, message.body = "paid", order.encode()
    before("send", order)
    producer.send(message, transaction)
    before("pay", order)
    is_paid = decide(order, "declined" if order.startswith("rollback") else "paid") == "paid"
    before("commit" if is_paid else "rollback", order)
    if not order.startswith("check"):
        (transaction.commit if is_paid else transaction.rollback)()


def credit(consumer: Any) -> None:
    """Credits each order once, however often its message comes."""
    for message in consumer.receive(1, 3):
        before("credit", order := message.body.decode())
        decide(order, "paid")
        before("ack", order)
        consumer.ack(message)


def main() -> None:
    """Runs until it is killed."""
    # If a route arrives at once, the client opens its stream on the calling thread, which then needs the client's event loop.
    asyncio.set_event_loop(RpcClient().get_channel_io_loop())
    if SERVICE == "orders":
        client = mq.Producer(CONFIG, ["paid"], SimpleNamespace(check=check))
    else:
        client = mq.SimpleConsumer(CONFIG, "points", {"paid": mq.FilterExpression()}, await_duration=5)
    client.startup()
    for line in sys.stdin if SERVICE == "orders" else itertools.repeat(""):
        try:
            pay(client, line.strip()) if line else credit(client)
        except Exception as error:  # noqa: BLE001
            print(error, file=sys.stderr)
            time.sleep(0.2)
        print("finished", line.strip(), flush=True)


main()
