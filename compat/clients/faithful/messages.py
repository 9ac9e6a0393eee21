"""Consumers get what was sent: neither what the broker keeps for itself, nor what nobody should get."""

import asyncio
import time
from contextlib import ExitStack, closing, suppress
from urllib.request import Request, urlopen

import confluent_kafka as kafka
import nats
import pika
from paho.mqtt import client as paho
from pika.exceptions import ChannelClosedByBroker
from proton.reactor import Selector
from proton.utils import BlockingConnection

from clients.faithful.shared import HOST, WAIT_SECONDS, api, channel_of, get, produce, records_until
from clients.pairs.protocols import HEADERS
from harness.lab import Lab, expect, until


def rollback(lab: Lab, cleanup: ExitStack) -> None:
    """A Kafka consumer with `read_uncommitted` does not get the messages of an AMQP commit that has failed."""
    lab.walser("schema", "register", "rollback-strict-value", stdin='"long"')
    lab.walser("topic", "create", "rollback-strict", "--partitions=1", "--config=confluent.value.schema.validation=true")
    channel = channel_of(lab, cleanup)
    channel.tx_select()
    for queue in ("rollback", "rollback-strict"):
        channel.queue_declare(queue, durable=True)
        channel.basic_publish("", queue, b"rolled back")
    with suppress(ChannelClosedByBroker):
        channel.tx_commit()

    produce(lab, "rollback", [b"end"])
    records = records_until(lab, "rollback", b"end")
    expect("the values", [it.value() for it in records], [b"end"])
    expect("whether the commit had written its record", records[0].offset() > 0, True)
    found = api(lab, "topics/rollback/records?uncommitted=true&key=rollback")["records"]
    expect("the records that a search finds", found, [])

    producer = kafka.Producer({"bootstrap.servers": lab.brokers.bootstrap, "transactional.id": "rollback", "log_level": 0})
    producer.init_transactions(WAIT_SECONDS)
    producer.begin_transaction()
    producer.produce("rollback", b"open")
    producer.flush(WAIT_SECONDS)
    expect("the values with a Kafka transaction open", [it.value() for it in records_until(lab, "rollback", b"open")], [b"end", b"open"])


def old_fetch(lab: Lab, _: ExitStack) -> None:
    """A client with an old version of Fetch gets past hidden records that are more than one read unpacks."""
    lab.walser("topic", "create", "old-fetch", "--partitions=1", "--config=delivery.delay=true")
    producer = kafka.Producer({"bootstrap.servers": lab.brokers.bootstrap, "compression.type": "gzip", "message.max.bytes": 20_000_000})
    for _attempt in range(3):
        producer.produce("old-fetch", bytes(9_000_000), headers={"walser-deliver-after": "3600000"})
        producer.flush(WAIT_SECONDS)
    produce(lab, "old-fetch", [b"end"])
    old_client = {"api.version.request": False, "broker.version.fallback": "1.0.0", "log_level": 0}
    expect("the offsets", [it.offset() for it in records_until(lab, "old-fetch", b"end", old_client)], [3])


def blind_copy(lab: Lab, cleanup: ExitStack) -> None:
    """`BCC` routes a dead letter at any node, with a commit too. No record shows the keys, or that two messages have the same."""
    channel = channel_of(lab, cleanup, -1)
    channel.exchange_declare("blind", "direct", durable=True)
    channel.queue_declare("blind-dead", durable=True)
    channel.queue_bind("blind-dead", "blind", "auditor")
    channel.queue_declare("blind-copy", durable=True, arguments={"x-dead-letter-exchange": "blind"})
    channel.tx_select()
    for body in (b"first", b"end"):
        channel.basic_publish("", "blind-copy", body, pika.BasicProperties(headers={"BCC": ["auditor"]}))
    channel.tx_commit()

    stored = [dict(it.headers()) for it in records_until(lab, "blind-copy", b"end")]
    expect("whether a record shows the key", "auditor" in str(stored), False)
    expect("whether two records look alike", stored[0]["amqp.bcc"] == stored[1]["amqp.bcc"], False)
    other = channel_of(lab, cleanup)
    other.basic_reject(get(other, "blind-copy")[0].delivery_tag, requeue=False)
    expect("the dead letter", get(other, "blind-dead")[2], b"first")


def edited_copy(lab: Lab, cleanup: ExitStack) -> None:
    """A program copies a record of AMQP with all its headers, and changes one."""
    channel = channel_of(lab, cleanup)
    for queue in ("original", "edited-copy"):
        channel.queue_declare(queue, durable=True)
    channel.basic_publish("", "original", b"end", pika.BasicProperties(headers={"stage": "new", "count": 7}))
    [record] = records_until(lab, "original", b"end")
    produce(lab, "edited-copy", [b"end"], dict(record.headers()) | {"stage": "checked"})
    expect("the headers", get(channel, "edited-copy")[1].headers, {"stage": "checked", "count": 7})


def selected_id(lab: Lab, cleanup: ExitStack) -> None:
    """A selector sees the id that the broker has derived for a message."""
    channel = channel_of(lab, cleanup)
    channel.queue_declare("selected-id", durable=True)
    produce(lab, "selected-id", [b"first", b"second"])
    message_id = [get(channel, "selected-id") for _ in range(2)][1][1].message_id
    channel.close()
    with closing(BlockingConnection(f"{HOST}:{lab.ports['amqp'][0]}", timeout=WAIT_SECONDS)) as connection:
        selector = Selector(f"JMSMessageID LIKE '%{message_id}'")
        receiver = connection.create_receiver("/queues/selected-id", options=selector)
        message = receiver.receive()
        expect("the selected message", bytes(message.body), b"second")
        receiver.close()


def largest_letter(lab: Lab, cleanup: ExitStack) -> None:
    """A redrive adds the id of the original, also to a record that has filled its topic's limit."""
    lab.walser("topic", "create", "largest-letter", "--partitions=1", "--config=max.message.bytes=2000")
    channel = channel_of(lab, cleanup)
    channel.queue_declare("largest-parked", durable=True)
    channel.queue_declare("largest-letter", durable=True,
                          arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "largest-parked"})
    # A batch with one record of this length has 2,000 bytes.
    produce(lab, "largest-letter", [bytes(1_930)])
    expect("whether a longer one fits", lab.run("topic", "produce", "largest-letter", stdin="x" * 1_935).returncode == 0, False)
    channel.basic_reject(get(channel, "largest-letter")[0].delivery_tag, requeue=False)
    until("the dead letter", lambda: lab.walser("dlq", "list", "largest-parked")[0]["letters"])
    lab.walser("dlq", "redrive", "largest-parked")
    expect("the redriven body", get(channel, "largest-letter")[2], bytes(1_930))


def request_trace(lab: Lab, _: ExitStack) -> None:
    """A record gets the trace context of its HTTP request, unless it has its own."""
    context = {name: HEADERS[name] for name in ("traceparent", "tracestate")}
    for query, body in (("?header=traceparent:own", b"own"), ("", b"end")):
        urlopen(Request(f"http://{lab.http[0]}/api/v1/topics/request-trace/record{query}", body, context)).close()
    found = [{name: value.decode() for name, value in it.headers()} for it in records_until(lab, "request-trace", b"end")]
    expect("the headers", found, [{"traceparent": "own"}, context])


def trace_only(lab: Lab, _: ExitStack) -> None:
    """No subscriber gets a NATS message that only asks for a trace."""
    async def first_delivered() -> bytes:
        async with await nats.connect(f"nats://{HOST}:{lab.ports['nats'][0]}") as client:
            subscription = await client.subscribe("trace.only")
            await client.publish("trace.only", b"probe", headers={"Nats-Trace-Dest": "traces", "Nats-Trace-Only": "true"})
            await client.publish("trace.only", b"real")
            return bytes((await subscription.next_msg(WAIT_SECONDS)).data)

    expect("the first message", asyncio.run(first_delivered()), b"real")


def lifted_quota(lab: Lab, cleanup: ExitStack) -> None:
    """A client that owes its quota minutes goes on as soon as the quota is removed."""
    lab.walser("quota", "set", "--client-id=camera", "--produce=1KB/s")
    device = paho.Client(paho.CallbackAPIVersion.VERSION2, "camera")
    device.connect(HOST, lab.ports["mqtt"][0])
    device.loop_start()
    cleanup.callback(device.loop_stop)
    device.publish("scans", bytes(500_000), 1)
    time.sleep(2)
    later = device.publish("scans", b"small", 1)
    time.sleep(2)
    expect("whether the quota lets the next message pass", later.is_published(), False)
    lab.walser("quota", "set", "--client-id=camera", "--produce=none")
    until("the next message", later.is_published, WAIT_SECONDS)
