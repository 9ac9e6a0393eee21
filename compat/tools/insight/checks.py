"""The checks. Each sets a cause up with real clients, and looks for it with the command line."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import confluent_kafka as kafka
import pika

from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until
from tools.insight.clients import Lab


def columns(rows: list[Any], *names: str) -> list[tuple[Any, ...]]:
    """Some columns of each row."""
    return [tuple(row[name] for name in names) for row in rows]


def take(channel: Any, queue: str) -> int:
    """The tag of the next message."""
    return int(until(f"a message of {queue}", lambda: channel.basic_get(queue)[0]).delivery_tag)


def publish(channel: Any, exchange: str, key: str, name: str, **properties: Any) -> None:
    """One message with an id."""
    channel.basic_publish(exchange, key, name, pika.BasicProperties(message_id=name, **properties))


def connections(lab: Lab) -> None:
    """Each protocol's client is listed with what it reads, and notices when it is closed."""
    lab.start()
    lab.walser("topic", "produce", "orders", stdin="one\n")
    channel, consumer = lab.channel("packer"), lab.consumer("billing", "orders")
    channel.queue_declare("parcels", durable=True)
    channel.basic_consume("parcels", lambda *_: None)
    until("a record", lambda: consumer.poll(0.2))
    watcher, device = lab.device("watcher").subscribe("wills/#"), lab.device("sensor", "wills/sensor").subscribe("rooms/+")
    lines = [lab.talk("nats", b'CONNECT {"name":"ticker","verbose":false}\r\nSUB prices.* 1\r\nPING\r\n', b"PONG"),
             lab.talk("stomp", b"CONNECT\n\n\0SUBSCRIBE\nid:1\ndestination:/amq/queue/parcels\nreceipt:r\n\n\0", b"RECEIPT")]
    rows = [it for it in lab.rows("connection", "list") if it["reads"]]
    wanted = [("amqp", "packer", ["parcels"]), ("kafka", "billing", ["orders"]), ("mqtt", "sensor", ["rooms/+"]),
              ("mqtt", "watcher", ["wills/#"]), ("nats", "ticker", ["prices.*"]), ("stomp", None, ["parcels"])]
    expect("the readers", sorted(columns(rows, "protocol", "client", "reads")), wanted)
    publish(channel, "", "parcels", "parcel")
    channel.queue_bind("parcels", "amq.direct", "urgent")
    publish(channel, "amq.direct", "urgent", "parcel")
    device.client.publish("halls/1", "warm", 1).wait_for_publish(PATIENCE_SECONDS)
    producer = kafka.Producer(lab.kafka | {"client.id": "till"})
    producer.produce("orders", b"two")
    producer.flush(PATIENCE_SECONDS)
    expect("the writers", sorted(columns([it for it in lab.rows("connection", "list") if it["writes"]], "client", "writes")),
           [("packer", ["parcels", "@/amq.direct"]), ("sensor", ["mqtt"]), ("till", ["orders"])])
    activity = lab.get("amqp/vhosts/%2F/queues/parcels/activity")["consumers"]
    expect("the consumers of the queue", sorted(it["connection"] for it in activity),
           sorted(it["id"] for it in rows if it["reads"] == ["parcels"]))
    expect("traffic in both directions", all(it["bytes_in"] and it["bytes_out"] for it in rows), True)
    expect("a page", columns(lab.rows("connection", "list", "--protocol=mqtt", "--skip=1", "--max=1"), "client"), [("sensor",)])
    expect("a search over HTTP", columns(lab.get("connections?q=TICK")["items"], "client"), [("ticker",)])
    expect("the gauge", lab.metric('walser_client_connections{protocol="mqtt"}'), 2)
    consumer.close()
    for row in rows:
        if row["client"] not in ("watcher", "billing"):
            lab.walser("connection", "close", row["id"])
    for line in lines:
        until("the end of a connection", lambda it=line: not it.recv(4096))  # type: ignore[misc]
    until("the end of MQTT's connection", lambda: not device.client.is_connected())
    lab.settles("the will", lambda: [it.topic for it in watcher.got], ["wills/sensor"])
    lab.settles("consumers of the queue", lambda: columns(lab.rows("backlog", "parcels"), "consumers"), [(0,)])
    for name, code in ((rows[0]["id"].split("-")[0] + "-1", 5), ("99-1", 5), ("first", 2)):
        expect(f"closing {name}", lab.run("connection", "close", name).returncode, code)


def backlogs(lab: Lab) -> None:
    """Each count is what its client then receives."""
    def counts() -> dict[tuple[str, str], tuple[Any, ...]]:
        return {(it["kind"], it["reader"]): (it["waiting"], it["in_flight"], it["dead_letters"]) for it in lab.rows("backlog")}

    lab.start()
    began_ms = time.time() * 1000 - 1000
    lab.walser("topic", "create", "orders", "--partitions=3")
    lab.walser("topic", "produce", "orders", stdin="order\n" * 9)
    lab.walser("group", "seek", "billing", "orders", "--to=start")
    channel = lab.channel()
    channel.queue_declare("failed", durable=True)
    channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"})
    for number in range(12):
        publish(channel, "", "work", f"job-{number}")
    channel.basic_ack(take(channel, "work"))
    for _ in range(3):
        channel.basic_reject(take(channel, "work"), requeue=False)
    take(channel, "work")
    channel.basic_ack(take(channel, "failed"))
    lab.device("away").subscribe("rooms/+").leave()
    lab.device("worker").subscribe("$share/crew/rooms/1").leave()
    for name in ("rooms/1", "halls/1", "rooms/2", "rooms/1", "halls/1"):
        lab.walser("mqtt", "publish", name, "warm", "--qos=1")
    wanted = {("group", "billing"): (9, None, None), ("queue", "work"): (7, 1, 2), ("queue", "failed"): (2, 0, None),
              ("mqtt-session", "away"): (3, 0, None), ("mqtt-share", "$share/crew/rooms/1"): (2, 0, None)}
    lab.settles("the backlogs", counts, wanted)
    for (_, reader), (waiting, held, _) in wanted.items():
        found = [it["held"] for it in lab.rows("backlog", f"--peek={reader}")]
        expect(f"a look at {reader}", found, [True] * (held or 0) + [False] * waiting)
    expect("the values", [it["value"] for it in lab.rows("backlog", "--peek=work", "--max=2")], ["job-4", "job-5"])
    expect("the oldest messages", [began_ms < it["oldest"] < time.time() * 1000 for it in lab.rows("backlog")], [True] * len(wanted))
    lab.settles("the gauge", lambda: lab.metric('walser_backlog_waiting{kind="queue",reader="work",topic="work"}'), 7)
    lab.settles("the overview", lambda: lab.get("cluster")["open_letters"], 2)
    expect("the health", "dead_letters" in [it["id"] for it in lab.get("health")["findings"]], True)

    consumer, devices = lab.consumer("billing", "orders"), [lab.device("away"), lab.device("worker")]
    expect("records of the group", len(consumer.consume(9, PATIENCE_SECONDS) + consumer.consume(1, 0.5)), 9)
    consumer.commit(asynchronous=False)
    consumer.close()
    for queue in ["work"] * 7 + ["failed"] * 2:
        tag = take(channel, queue)
    channel.basic_ack(tag, multiple=True)
    lab.settles("messages of MQTT", lambda: [len(it.got) for it in devices], [3, 2])
    lab.settles("what MQTT holds", lambda: [it[:2] for key, it in sorted(counts().items()) if "mqtt" in key[0]], [(0, 3), (0, 2)])
    for device in devices:
        for message in device.got:
            device.client.ack(message.mid, 1)
    lab.settles("what is left", lambda: [key for key, it in counts().items() if any(it)], [])


def routes(lab: Lab) -> None:
    """A route names the queues that then get the message, and gives the reason for the others."""
    def route(*arguments: str) -> list[tuple[Any, ...]]:
        return sorted(columns(lab.rows("route", *arguments), "kind", "name", "gets"))

    lab.start()
    channel = lab.channel()
    channel.exchange_declare("lost", "fanout")
    channel.exchange_declare("by-size", "headers")
    channel.exchange_declare("orders", "topic", arguments={"alternate-exchange": "lost"})
    channel.exchange_bind("by-size", "orders", "eu.#")
    bindings = {"eu": ("orders", "eu.*"), "us": ("orders", "us.*"), "rest": ("lost", ""), "large": ("by-size", "", {"size": "xl"})}
    for queue, binding in bindings.items():
        channel.queue_declare(queue, durable=True)
        channel.queue_bind(queue, *binding)
    for key, size in (("eu.paid", "xl"), ("eu.paid.late", "s"), ("asia.paid", "xl")):
        steps = route("--exchange=orders", f"--key={key}", f"--header=size={size}")
        publish(channel, "orders", key, key, headers={"size": size})
        filled = [it for it in sorted(bindings) if channel.queue_purge(it).method.message_count]
        expect(f"the queues of {key}", [name for kind, name, gets in steps if kind == "queue" and gets], filled)
        expect(f"a reason for us with {key}", ("queue", "us", False) in steps, True)
    lab.walser("amqp", "publish", "--exchange=orders", "us.paid", "by hand", "--header=size=s")
    _, properties, body = channel.basic_get("us", auto_ack=True)
    expect("a message of the command line", (properties.headers, body), ({"size": "s"}, b"by hand"))
    expect("one without a queue", lab.run("amqp", "publish", "nowhere", "lost").returncode, 5)
    expect("a missing exchange", lab.run("route", "--exchange=order").returncode, 5)
    lab.device("near").subscribe("rooms/+")
    lab.device("other").subscribe("halls/+")
    lab.device("typo").subscribe("Room/+")
    lab.device("away").subscribe("rooms/#", 0).leave()
    lab.settles("MQTT", lambda: route("--protocol=mqtt", "rooms/1"),
                [("mqtt-session", "away", False), ("mqtt-session", "near", True), ("mqtt-session", "typo", False),
                 ("rule", "#", True), ("topic", "mqtt", True)])
    lab.talk("nats", b'CONNECT {"verbose":false}\r\nSUB prices.* 1\r\nPING\r\n', b"PONG")
    expect("NATS", [[it[::2] for it in route("--protocol=nats", subject)] for subject in ("prices.tea", "price.tea", "tea")],
           [[("subscriber", True)], [("subject", False), ("subscriber", False)], [("subject", False)]])
    lab.walser("group", "seek", "--yes", "audit", "eu", "--to=end")
    expect("Kafka", route("eu"), [("group", "audit", True), ("queue", "eu", True), ("topic", "eu", True)])


def traces(lab: Lab) -> None:
    """A trace tells each fate of a message, and the list of drops has those that were never stored."""
    def fate(name: str) -> list[tuple[Any, ...]]:
        done = lab.run("message", "trace", name)
        return [] if done.returncode else columns(lab.walser("message", "trace", name), "topic", "event", "reader")

    lab.start()
    channel = lab.channel()
    channel.queue_declare("failed", durable=True)
    channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"})
    channel.queue_declare("brief", durable=True, arguments={"x-max-priority": 2})
    # The first message of each queue stays open, so that the queue keeps the others.
    for name in ("held", "settled", "rejected", "waiting"):
        publish(channel, "", "work", name)
    for name, lifetime in (("first", None), ("expired", "1")):
        publish(channel, "", "brief", name, expiration=lifetime, priority=1)
    take(channel, "work"), take(channel, "brief"), channel.basic_ack(take(channel, "work"))
    channel.basic_reject(take(channel, "work"), requeue=False)
    time.sleep(0.1)
    channel.basic_get("brief")
    for name, topic, event in (("held", "work", "held"), ("settled", "work", "done"), ("waiting", "work", "waiting"),
                               ("first", "brief", "held"), ("expired", "brief", "dropped")):
        lab.settles(name, lambda it=name: fate(it), [(topic, "stored", None), (topic, event, topic)])
    expect("the holder", "127.0.0.1" in lab.get("trace?id=held")["items"][1]["client"], True)
    lab.settles("rejected", lambda: fate("rejected"), [("work", "stored", None), ("work", "dead letter", "work"),
                                                       ("failed", "stored", None), ("failed", "waiting", "failed")])

    lab.device("away").subscribe("rooms/+").leave()
    lab.walser("mqtt", "publish", "rooms/1", "warm", "--qos=1")
    lab.device("elsewhere").subscribe("halls/+")
    lab.walser("group", "seek", "--yes", "archive", "mqtt", "--to=end")
    lab.walser("group", "seek", "billing", "mqtt", "--to=start")
    lab.settles("an MQTT message", lambda: [it[1:] for it in fate("rooms/1")],
                [("stored", None), ("done", "archive"), ("waiting", "billing"), ("waiting", "away")])

    for _ in range(3):
        publish(channel, "amq.direct", "nowhere", "lost")
    expect("a message that was never stored", lab.run("message", "trace", "lost").returncode, 5)
    expect("its drop", columns(lab.rows("message", "drops", "nowhere"), "protocol", "reason", "count", "client"),
           [("amqp", "unroutable", 3, "shop")])


def shares(lab: Lab) -> None:
    """The messages of a Kafka share group are counted and traced, also a dead letter that has no copy of its record."""
    lab.start()
    lab.walser("topic", "create", "jobs", "--partitions=1")
    lab.walser("topic", "create", "dlq.crew", "--config=errors.deadletterqueue.group.enable=true")
    lab.walser("config", "set", "--group=crew", "share.auto.offset.reset=earliest", "errors.deadletterqueue.topic.name=dlq.crew")
    lab.walser("topic", "produce", "jobs", "-k:", stdin="good:1\nbad:2\n")
    consumer = kafka.ShareConsumer(lab.kafka | {"group.id": "crew", "share.acknowledgement.mode": "explicit"})
    consumer.subscribe(["jobs"])
    records = until("the records", lambda: consumer.poll(0.5))
    expect("what is held", columns(lab.rows("backlog", "crew"), "kind", "waiting", "in_flight"), [("share-group", 0, 2)])
    expect("the trace of a held record", columns(lab.walser("message", "trace", "bad"), "event", "attempt")[1:], [("held", 1)])
    for record in records:
        consumer.acknowledge(record, kafka.AcknowledgeType.ACCEPT if record.key() == b"good" else kafka.AcknowledgeType.REJECT)
    consumer.commit_sync()
    consumer.close()
    lab.walser("topic", "produce", "jobs", "-k:", stdin="new:3\n")
    for key, event in (("good", "done"), ("bad", "dead letter"), ("new", "waiting")):
        lab.settles(key, lambda it=key: columns(lab.walser("message", "trace", it, "--topic=jobs"), "event")[1:], [(event,)])
    lab.settles("the backlog", lambda: columns(lab.rows("backlog", "crew"), "waiting", "in_flight", "dead_letters"), [(1, 0, 1)])


def actors(lab: Lab) -> None:
    """An actor's state and reminders can be looked at, and a reminder without a worker is a backlog."""
    lab.start()
    lab.walser("service", "declare", "carts.*", "--keyed", "--durable")
    worker = lab.talk("nats", b'CONNECT {"verbose":false,"headers":true}\r\nSUB carts.* shop 1\r\nPING\r\n', b"PONG")
    with ThreadPoolExecutor() as pool:
        calling = pool.submit(lab.walser, "service", "call", "carts.ann", "add")
        reply = next(it for it in worker.makefile("rb") if it.startswith(b"HMSG")).split()[3]
        head = b"NATS/1.0\r\nWalser-Set-State: MyBwZWFycw==\r\nWalser-Remind: soon 1500, later 3600000\r\n\r\n"
        worker.sendall(b"HPUB %s %d %d\r\n%s\r\n" % (reply, len(head), len(head), head))
        calling.result()
    worker.shutdown(socket.SHUT_RDWR)
    stored = lab.walser("service", "state", "carts.ann")
    expect("the actor", (stored["state"], sorted(it["reminder"] for it in stored["reminders"])), ("3 pears", ["later", "soon"]))
    expect("another", lab.walser("service", "state", "carts.bob"), {"state": None, "reminders": []})
    lab.settles("the backlog", lambda: columns(lab.rows("backlog"), "kind", "waiting", "delayed"), [("reminders", 1, 1)])


def corners(lab: Lab) -> None:
    """The views stay right for a delay queue, a full queue, QoS 0, a key index, a reused name, a missing commit and an open transaction."""
    def events(name: str) -> list[Any]:
        return [it["event"] for it in lab.walser("message", "trace", name)]

    lab.start()
    channel = lab.channel()
    for queue, target, more in (("wait", "work", {"x-message-ttl": 60000}), ("work", "wait", {}), ("other", "failed", {})):
        channel.queue_declare(queue, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target} | more)
    channel.queue_declare("failed", durable=True)
    for queue in ("work", "work", "wait", "other"):
        publish(channel, "", queue, "job")
    channel.basic_reject(take(channel, "other"), requeue=False)
    lab.settles("open letters beside a retry", lambda: lab.get("cluster")["open_letters"], 1)

    channel.queue_declare("small", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for gets in (True, False):
        expect("the route to a limited queue", [it["gets"] for it in lab.rows("route", "--protocol=amqp", "small")], [gets, gets])
        with contextlib.suppress(pika.exceptions.NackError):
            publish(channel, "", "small", "job")

    expect("its refusal", columns(lab.rows("message", "drops", "small"), "topic", "count"), [("small", 1)])

    lab.device("away").subscribe("rooms/+").leave()
    lab.walser("mqtt", "publish", "rooms/1", "warm", "--qos=0")
    time.sleep(1)
    expect("QoS 0 for a client that is away", events("rooms/1") in (["stored", "skipped"], ["stored", "unknown"]), True)

    channel.queue_declare("indexed", durable=True)
    lab.walser("config", "set", "--topic=indexed", "key.index.enable=true")
    for name in ("early", *["later" * 40] * 300):
        publish(channel, "", "indexed", name)
    time.sleep(1)
    expect("an id that the index lacks", events("early"), ["stored", "waiting"])

    for name in ("rejected", "settled"):
        channel.queue_delete("again")
        channel.queue_declare("again", durable=True)
        publish(channel, "", "again", name)
        publish(channel, "", "again", "behind")
        tag = take(channel, "again")
        channel.basic_reject(tag, requeue=False) if name == "rejected" else channel.basic_ack(tag)
    lab.settles("a drop of an earlier queue", lambda: events("settled"), ["stored", "done"])

    lab.walser("topic", "create", "pair", "--partitions=2")
    producer = kafka.Producer(lab.kafka)
    for partition in (0, 1, 1, 1):
        producer.produce("pair", b"order", partition=partition)
    producer.flush(PATIENCE_SECONDS)
    consumer = lab.consumer("half", "pair")
    lab.cleanup.callback(consumer.close)
    expect("the records of both", len(consumer.consume(4, PATIENCE_SECONDS)), 4)
    lab.settles("a group without a commit", lambda: columns(lab.rows("backlog", "half"), "topic", "waiting"), [("pair", None)])
    consumer.commit(offsets=[kafka.TopicPartition("pair", 0, 1)], asynchronous=False)
    lab.settles("a partition without a commit", lambda: columns(lab.rows("backlog", "half"), "waiting", "estimated"), [(3, True)])
    other = lab.consumer("half", "work")
    lab.cleanup.callback(other.close)
    lab.settles("a mixed group", lambda: ([it.poll(0.1) for it in (consumer, other)], {it["warning"] for it in lab.rows("backlog", "half")})[1],
                {"its members subscribe to different topics"})

    lab.walser("topic", "create", "payments", "--partitions=1")
    lab.walser("group", "seek", "ledger", "payments", "--to=start")
    settler = kafka.Producer(lab.kafka | {"transactional.id": "settler"})
    settler.init_transactions(PATIENCE_SECONDS)
    settler.begin_transaction()
    settler.produce("payments", b"open", timestamp=int(time.time() - 60) * 1000)
    settler.flush(PATIENCE_SECONDS)
    lab.settles("an open transaction", lambda: columns(lab.rows("backlog", "ledger"), "behind_transaction"), [(True,)])
    reader = lab.run("topic", "consume", "payments", "--isolation-level=read_committed")
    expect("a reader behind it", (reader.returncode, "open transaction at offset 0" in reader.stderr), (0, True))
    settler.commit_transaction(PATIENCE_SECONDS)
    lab.settles("its end", lambda: columns(lab.rows("backlog", "ledger"), "behind_transaction"), [(False,)])
    expect("a destination of STOMP", {it["gets"] for it in lab.rows("route", "--protocol=stomp", "/queue/work")}, {True})


def subscribers(lab: Lab) -> None:
    """The command line publishes and subscribes in each protocol, and takes from a queue only what it has printed."""
    def printed(subscribe: str, *publishes: str) -> list[str]:
        command = lab.subscribe(*subscribe.split(), "--verbose")
        for line in publishes:
            lab.walser(*line.split())
        return command.communicate(timeout=PATIENCE_SECONDS)[0].splitlines()

    def left() -> list[tuple[Any, ...]]:
        return columns(lab.rows("backlog", "--kind=queue"), "reader", "waiting", "in_flight", "consumers")

    lab.start()
    lab.walser("mqtt", "publish", "rooms/0", "kept", "--retain")
    expect("MQTT", printed("mqtt subscribe rooms/+ --max=2", "mqtt publish halls/1 cold", "mqtt publish rooms/1 warm"),
           ["rooms/0 kept", "rooms/1 warm"])
    lab.walser("service", "declare", "bids.*", "--topic=bids")
    for filter_, subject in (("prices.*", "prices.tea"), ("bids.*", "bids.tea")):
        expect("NATS", printed(f"nats subscribe {filter_} --max=1", "nats publish other 1", f"nats publish {subject} 2"), [f"{subject} 2"])
    expect("an exchange", printed("amqp consume --exchange=amq.topic eu.* --max=1", "amqp publish --exchange=amq.topic eu.paid 7"),
           ["eu.paid 7"])
    channel = lab.channel()
    channel.queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 2})
    for number in range(250):
        publish(channel, "", "jobs", str(number))
    expect("a queue", printed("amqp consume jobs --max=130"), [f"jobs {it}" for it in range(130)])
    lab.settles("what it has left", left, [("jobs", 120, 0, 0)])
    for _ in range(3):
        with Path("/dev/full").open("w") as full:
            expect("a failed output", lab.subscribe("amqp", "consume", "jobs", stdout=full).wait(PATIENCE_SECONDS), 1)
    lab.settles("what that has left", left, [("jobs", 120, 0, 0)])
    command = lab.subscribe("amqp", "consume", "jobs", "--max=999")
    lab.settles("a command that waits", left, [("jobs", 0, 0, 1)])
    command.terminate()
    expect("its end", (command.communicate(timeout=PATIENCE_SECONDS)[0].split(), command.returncode), ([*map(str, range(130, 250))], 0))
    command = lab.subscribe("amqp", "consume", "jobs", "--max=999")
    channel.basic_publish("", "jobs", "more than a pipe holds" * 10_000)
    lab.settles("a blocked output", left, [("jobs", 0, 1, 1)])
    command.terminate()
    expect("its end", command.wait(PATIENCE_SECONDS), 1)
    command = lab.subscribe("amqp", "consume", "jobs", "--max=999")
    lab.settles("the next command", left, [("jobs", 0, 1, 1)])
    command.kill()
    lab.settles("a killed command", left, [("jobs", 1, 0, 0)])
    channel.queue_declare("brief", auto_delete=True)
    expect("an auto-delete queue", "deleted with its last consumer" in lab.run("amqp", "consume", "brief", "--max=1").stderr, True)
    for line, code in (("amqp consume jobs", 2), ("amqp consume job --max=1", 5), ("amqp consume --exchange=none a", 5), ("mqtt subscribe a/#/b", 2), ("nats subscribe a..b", 2)):
        expect(f"the exit code of {line}", lab.run(*line.split()).returncode, code)


def rights(lab: Lab) -> None:
    """A user sees its own connections, and the readers and messages of its own topics."""
    ca = lab.start_secured()
    for user in ("ann", "bob"):
        lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
        lab.walser("acl", "allow", user, "--read", "--write", f"--topic={user}*")
        lab.walser("amqp", "queue", "declare", f"{user}-jobs")
    for user in ("ann", "bob"):
        lab.settles(f"the login of {user}", lambda it=user: sends(lab, it, ca, f"{it}-jobs"), True)
    expect("a message to another's queue", sends(lab, "ann", ca, "bob-jobs"), False)
    expect("the refusal", columns(lab.rows("message", "drops", "bob-jobs"), "reason", "user")[-1:], [("denied", "ann")])
    [theirs, *_] = lab.rows("connection", "list", "--of-user=bob")
    lab.login["WALSER_USER"] = "ann"
    expect("connections", set(columns(lab.rows("connection", "list"), "user")), {("ann",)})
    expect("backlogs", columns(lab.rows("backlog"), "reader"), [("ann-jobs",)])
    expect("a look at each queue", [lab.run("backlog", f"--peek={it}-jobs").returncode for it in ("ann", "bob")], [0, 5])
    expect("a trace", set(columns(lab.walser("message", "trace", "job"), "topic")), {("ann-jobs",)})
    expect("the route to her queue", {it["gets"] for it in lab.rows("route", "--protocol=amqp", "ann-jobs")}, {True})
    for command in (f"connection close {theirs['id']}", "connection list --of-user=bob", "message drops", "route bob-jobs",
                    "route --protocol=amqp bob-jobs",
                    "amqp publish bob-jobs forged", "service state carts.bob", "amqp consume bob-jobs --max=1",
                    "amqp consume --exchange=amq.topic #", "mqtt subscribe bob/#", "nats subscribe bob.>", "nats publish bob forged",
                    "message trace job --topic=bob-jobs", "route --protocol=mqtt a", "route --protocol=nats a",
                    "route --exchange=amq.topic", "cluster check", "cluster check --can-stop"):
        expect(f"the exit code of {command}", lab.run(*command.split()).returncode, 4)


def sends(lab: Lab, user: str, ca: str, queue: str) -> bool:
    """Whether a user can publish to a queue. Its connection stays."""
    with contextlib.suppress(pika.exceptions.AMQPError):
        publish(lab.channel(user, user, ca), "", queue, "job")
        return True
    return False


def rollout(lab: Lab) -> None:
    """`cluster check` lets one node of three stop, and no second."""
    def code(*arguments: str) -> int:
        return lab.run("cluster", "check", *arguments).returncode

    lab.start()
    lab.walser("topic", "produce", "orders", stdin="one\n")
    expect("a whole cluster", code("--wait=20"), 0)
    if len(lab.nodes) == 1:
        expect("the only node", code("--can-stop"), 1)
        return
    expect("the first node", code("--can-stop=3", "--wait=20"), 0)
    lab.nodes[2].kill()
    expect("right after a crash", code("--can-stop=2"), 1)
    lab.settles("a second node", lambda: (code("--can-stop=2"), code("--can-stop=3"), code()), (1, 0, 0))
    expect("the nodes that a view lacks", lab.walser("backlog", "--max=1")["missing_nodes"], [3])
    lab.nodes[2].start()
    expect("once it is back", code("--can-stop=2", "--wait=30"), 0)
    lab.walser("topic", "create", "single", "--partitions=3", "--replication-factor=1")
    expect("with a single copy", "'single'" in lab.run("cluster", "check", "--can-stop=3").stdout, True)
    lab.nodes[2].stop()
    lab.settles("a partition without a leader", code, 1)
    lab.nodes[2].start()
