"""The process of three equal workers, one at each node: `crew.py KIND HOST...`. It prints a worker's number for each job that it takes.

The topic, queue, stream or subject of the jobs is `jobs-KIND`. The driver sends them, and ends the process by closing its input.
"""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

# Last, so that `rocketmq`, `nats` and `stomp` are the clients and not the folders of their checks.
sys.path += [str(Path(__file__).resolve().parents[3] / it) for it in ("compat", "packaging/python")]

import confluent_kafka
import nats
import rocketmq
from paho.mqtt import client as paho

from faults.contract import logins
from faults.contract.lane import HELD_SECONDS
from faults.contract.ways import proton, queues, rocket, stomp, table

# One worker alone can keep up with the jobs. So only the broker's choice makes the others take part.
JOB_SECONDS = 0.005
PREFETCH = 10


class Worker(NamedTuple):
    """`jobs` is also the name of its group."""

    number: int
    host: str
    jobs: str

    def work(self, body: bytes | str) -> None:
        """Reports a job, and takes the time for it."""
        text = body if isinstance(body, str) else body.decode()
        os.write(1, f"{self.number} {text}\n".encode())
        time.sleep(JOB_SECONDS)


def share_consumer(worker: Worker) -> None:
    """Each poll accepts the records of the last one."""
    consumer = confluent_kafka.ShareConsumer({"bootstrap.servers": worker.host, "group.id": worker.jobs})
    consumer.subscribe([worker.jobs])
    while True:
        for record in consumer.poll(1):
            if not record.error():
                worker.work(record.value())


def push_consumer(worker: Worker) -> None:
    """It asks for more while its threads work."""
    class Listener(rocketmq.MessageListener):
        def consume(self, message: Any) -> Any:
            worker.work(message.body)
            return rocketmq.ConsumeResult.SUCCESS

    rocketmq.PushConsumer(rocket.settings(worker.host), worker.jobs, Listener(), {worker.jobs: rocketmq.FilterExpression()}).startup()
    threading.Event().wait()


def simple_consumer(worker: Worker) -> None:
    """It asks for more when it is done."""
    consumer = rocketmq.SimpleConsumer(rocket.settings(worker.host), worker.jobs, {worker.jobs: rocketmq.FilterExpression()})
    consumer.startup()
    while True:
        for message in consumer.receive(PREFETCH, rocket.INVISIBLE_SECONDS) or ():
            worker.work(message.body)
            consumer.ack(message)


def mqtt_member(worker: Worker) -> None:
    """Paho acknowledges a job when it is done."""
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    client.on_message = lambda _client, _data, message: worker.work(message.payload)
    client.connect(worker.host)
    client.subscribe(f"$share/workers/{worker.jobs}/#", 1)
    client.loop_forever()


def amqp091_consumer(worker: Worker) -> None:
    """With a prefetch count."""
    with queues.connected(worker.host) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=PREFETCH)
        for delivery, _, body in channel.consume(worker.jobs):
            worker.work(body)
            channel.basic_ack(delivery.delivery_tag)


def amqp10_receiver(worker: Worker) -> None:
    """With link credit."""
    with proton.connected(worker.host) as connection:
        receiver = connection.create_receiver(f"/queues/{worker.jobs}", credit=PREFETCH)
        while True:
            message = receiver.receive(HELD_SECONDS)
            worker.work(bytes(message.body))
            receiver.accept()


def stomp_subscriber(worker: Worker) -> None:
    """It acknowledges each job by itself."""
    with stomp.connected(worker.host) as (connection, frames):
        connection.subscribe(f"/amq/queue/{worker.jobs}", "worker", "client-individual", {"prefetch-count": str(PREFETCH)})
        while True:
            frame = frames.next(HELD_SECONDS)
            worker.work(frame.body)
            connection.ack(frame.headers["ack"])


def nats_member(worker: Worker) -> None:
    """Of a queue group, for plain messages or stored events."""
    async def serve() -> None:
        connection = await nats.connect(f"nats://{worker.host}:4222")
        subscription = await connection.subscribe(f"{worker.jobs}.>", "workers")
        async for message in subscription.messages:
            worker.work(message.data)

    asyncio.run(serve())


def pull_consumer(worker: Worker) -> None:
    """Of one durable JetStream consumer. It pulls again when it is done."""
    async def serve() -> None:
        connection = await nats.connect(f"nats://{worker.host}:4222")
        consumer = await connection.jetstream().pull_subscribe_bind(worker.jobs, worker.jobs)
        while True:
            with suppress(TimeoutError):
                for message in await consumer.fetch(1, HELD_SECONDS):
                    worker.work(message.data)
                    await message.ack()

    asyncio.run(serve())


WORKERS: dict[str, Callable[[Worker], None]] = {
    "share-group": share_consumer, "rocketmq-push": push_consumer, "rocketmq-simple": simple_consumer, "mqtt-share": mqtt_member,
    "amqp091": amqp091_consumer, "amqp10": amqp10_receiver, "stomp": stomp_subscriber, "nats-plain": nats_member,
    "nats-stored": nats_member, "jetstream": pull_consumer,
}


def run(kind: str, worker: Worker) -> None:
    """The body of a thread."""
    logins.THREAD.user, logins.THREAD.prefix = logins.BYSTANDER, ""
    WORKERS[kind](worker)


def main() -> None:
    """Starts a worker for each host."""
    kind, *hosts = sys.argv[1:]
    for number, host in enumerate(hosts):
        threading.Thread(target=partial(run, kind, Worker(number, host, table.CREWS[kind].jobs)), daemon=True).start()
    sys.stdin.read()
    # Some clients have threads that never end.
    os._exit(0)


if __name__ == "__main__":
    main()
