"""The application for the Python client; apps.py describes it."""

import asyncio
import os
import sys
import threading
import time
from types import SimpleNamespace
from typing import Any

import rocketmq as mq
from rocketmq.v5.client.connection import RpcClient

ENDPOINTS, TOPIC, USER, SECRET = sys.argv[1:]
CONFIG = mq.ClientConfiguration(ENDPOINTS, mq.Credentials(USER, SECRET), request_timeout=10)
failed_once: set[str] = set()


def say(line: str) -> None:
    """Prints a line in one piece."""
    os.write(1, f"{line}\n".encode())


def process(group: str, message: Any) -> bool:
    """Returns whether the message is done."""
    body = message.body.decode()
    say(f"id {body} {message.message_id}")
    say(f"got {group} {body} {message.delivery_attempt} {time.time_ns() // 10**6} "
        f"{message.tag}/{''.join(message.keys)}/{message.properties.get('p')}")
    if body == "flaky" and group not in failed_once:
        failed_once.add(group)
        return False
    return bool(body != "poison")


def receive(group: str, consumer: Any) -> None:
    """The loop of a simple consumer."""
    while True:
        try:
            for message in consumer.receive(16, 15):
                if process(group, message):
                    consumer.ack(message)
                else:
                    consumer.change_invisible_duration(message, 1)
        except Exception as error:  # noqa: BLE001
            print(error, file=sys.stderr)
            time.sleep(0.2)


def send(producer: Any, verb: str, body: str, argument: str) -> None:
    """Sends one message."""
    message = mq.Message()
    message.topic, message.body, message.tag, message.keys = TOPIC, body.encode(), "t", "k"
    message.add_property("p", "v")
    if verb == "fifo":
        message.message_group = argument
    elif verb in ("delay", "recall"):
        message.delivery_timestamp = int(argument) // 1000
    elif verb == "lite":
        message.lite_topic = argument
    elif verb == "priority":
        message.priority = int(argument)
    transaction = producer.begin_transaction() if verb in ("commit", "rollback", "orphan") else None
    receipt = producer.send(message, transaction)
    say(f"id {body} {receipt.message_id}")
    if verb == "recall":
        producer.recall_message(TOPIC, receipt.recall_handle)
    elif verb in ("commit", "rollback"):
        getattr(transaction, verb)()


def run(producer: Any, verb: str, name: str, argument: str = "") -> None:
    """Runs one command."""
    topics, result = {argument: mq.FilterExpression()}, mq.ConsumeResult
    listener = SimpleNamespace(consume=lambda it: result.SUCCESS if process(name, it) else result.FAILURE)
    if verb == "push":
        mq.PushConsumer(CONFIG, name, listener, topics).startup()
    elif verb == "follow":
        consumer = mq.LitePushConsumer(CONFIG, name, TOPIC, listener)
        consumer.startup()
        consumer.subscribe_lite(argument)
    elif verb == "simple":
        consumer = mq.SimpleConsumer(CONFIG, name, topics, await_duration=5)
        consumer.startup()
        threading.Thread(target=receive, args=(name, consumer), daemon=True).start()
    else:
        send(producer, verb, name, argument)


def main() -> None:
    """Runs until the input ends."""
    # If a route arrives at once, the client opens its stream on the calling thread, which then needs the client's event loop.
    asyncio.set_event_loop(RpcClient().get_channel_io_loop())
    end = mq.TransactionResolution
    checker = SimpleNamespace(check=lambda it: end.ROLLBACK if it.body.startswith(b"undone") else end.COMMIT)
    producer = mq.Producer(CONFIG, [TOPIC], checker)
    producer.startup()
    for line in sys.stdin:
        try:
            run(producer, *line.split())
            say("done")
        except Exception as error:  # noqa: BLE001
            say(f"failed {str(error)!r}")
    os._exit(0)


main()
