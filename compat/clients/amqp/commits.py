"""A commit of AMQP 0-9-1, AMQP 1.0 or STOMP is whole or absent: when a queue refuses, and when a node dies or freezes."""

import itertools
import logging
import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Protocol

import pika
import stomp
from disk import copies
from pika.exceptions import AMQPError, ChannelClosedByBroker
from proton import Message, ProtonException, symbol
from proton.handlers import TransactionHandler
from proton.utils import BlockingConnection
from scene import Scene, closes, pump
from steps import avoid, leader, partitions, revive, take
from stomp.exception import StompException

from harness.lab import PATIENCE_SECONDS, Lab, expect, until

COMMITTED, ROLLED_BACK, UNKNOWN = "committed", "rolled back", "unknown"
LOST_CONNECTION = (AMQPError, ProtonException, StompException, OSError, Empty)
# For the timeout of a transaction, a failover of its coordinator, and a slow machine.
ABANDONED_SECONDS = 20
# Longer than the cluster needs to give a node up.
FREEZE_SECONDS = 8
# Each is a queue and a body.
Sends = list[tuple[str, str]]
# It warns of each attempt to reach a dead node.
logging.getLogger("stomp.py").setLevel(logging.ERROR)


class Client(Protocol):
    """A connection that commits. It raises one of LOST_CONNECTION if it gets no answer."""

    def commit(self, sends: Sends) -> str:
        """Returns what the broker has answered."""

    def close(self) -> None:
        """Ends the connection."""


class Pika:
    """AMQP 0-9-1."""

    def __init__(self, port: int) -> None:
        self.connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port))
        self.channel = self.open()

    def open(self) -> Any:
        """A channel with transactions."""
        channel = self.connection.channel()
        channel.tx_select()
        return channel

    def commit(self, sends: Sends) -> str:
        """A rollback closes the channel."""
        for queue, body in sends:
            self.channel.basic_publish("", queue, body.encode())
        try:
            self.channel.tx_commit()
        except ChannelClosedByBroker:
            self.channel = self.open()
            return ROLLED_BACK
        return COMMITTED

    def close(self) -> None:
        """Ends the connection."""
        with suppress(*LOST_CONNECTION):
            self.connection.close()


class Proton(TransactionHandler):
    """AMQP 1.0."""

    def __init__(self, port: int) -> None:
        self.connection = BlockingConnection(f"amqp://127.0.0.1:{port}", timeout=PATIENCE_SECONDS)
        self.sender = self.connection.create_sender(None).link
        self.news: list[Any] = []
        self.annotations: dict[symbol, int] = {}

    def on_transaction_declared(self, event: Any) -> None:
        """Notes the transaction."""
        self.news.append(event.transaction)

    def on_transaction_committed(self, _: Any) -> None:
        """Notes the outcome."""
        self.news.append(COMMITTED)

    def on_transaction_commit_failed(self, event: Any) -> None:
        """Notes the outcome."""
        condition = str(event.delivery.remote.condition.name)
        self.news.append(ROLLED_BACK if condition == "amqp:transaction:rollback" else condition)

    def next(self) -> Any:
        """Waits for the coordinator."""
        self.connection.wait(lambda: self.news)
        return self.news.pop()

    def commit(self, sends: Sends) -> str:
        """The messages are settled first, because the coordinator has a link of its own."""
        self.connection.container.declare_transaction(self.connection.conn, handler=self)
        transaction = self.next()
        messages = (Message(address=f"/queues/{queue}", body=body.encode(), inferred=True, annotations=self.annotations)
                    for queue, body in sends)
        sent = [transaction.send(self.sender, it) for it in messages]
        self.connection.wait(lambda: all(it.settled for it in sent))
        transaction.commit()
        return str(self.next())

    def close(self) -> None:
        """Ends the connection."""
        with suppress(*LOST_CONNECTION):
            self.connection.close()


class Stomp(stomp.ConnectionListener):
    """STOMP."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.connect()

    def connect(self) -> None:
        """Every ERROR ends a connection."""
        self.answers: SimpleQueue[str] = SimpleQueue()
        self.connection = stomp.Connection12([("127.0.0.1", self.port)], vhost="/", reconnect_attempts_max=1)
        self.connection.set_listener("commits", self)
        self.connection.connect("guest", "guest", wait=True)

    def on_receipt(self, _: Any) -> None:
        """Notes the outcome."""
        self.answers.put(COMMITTED)

    def on_error(self, frame: Any) -> None:
        """Notes the outcome."""
        self.answers.put(UNKNOWN if frame.headers["message"] == "connection_forced" else ROLLED_BACK)

    def on_disconnected(self) -> None:
        """Notes the outcome."""
        self.answers.put(UNKNOWN)

    def commit(self, sends: Sends, *acks: str) -> str:
        """Also acknowledges the messages with some ids."""
        transaction = self.connection.begin()
        for queue, body in sends:
            self.connection.send(f"/amq/queue/{queue}", body, transaction=transaction)
        for it in acks:
            self.connection.ack(it, transaction=transaction)
        self.connection.commit(transaction, receipt="commit")
        outcome = self.answers.get(timeout=PATIENCE_SECONDS)
        if outcome == UNKNOWN:
            raise ConnectionError("no answer to the commit")
        if outcome == ROLLED_BACK:
            self.close()
            self.connect()
        return outcome

    def close(self) -> None:
        """Ends the connection."""
        self.connection.remove_listener("commits")
        self.connection.transport.disconnect_socket()


def openers(lab: Lab, node: int) -> dict[str, Callable[[], Client]]:
    """What connects each client to a node."""
    amqp, stomp_port = lab.ports["amqp"][node], lab.ports["stomp"][node]
    return {"pika": partial(Pika, amqp), "proton": partial(Proton, amqp), "stomp": partial(Stomp, stomp_port)}


def clients(lab: Lab) -> Iterator[tuple[str, Client]]:
    """Each client in turn."""
    for name, connect in openers(lab, -1).items():
        with closing(connect()) as client:
            yield name, client


def drain(scene: Scene, queue: str) -> list[str]:
    """Takes all that a queue has got so far. The last message waits behind any open transaction."""
    scene.send(queue, "last")
    consumer, bodies = scene.consumer(queue, auto_ack=True), []
    while (body := consumer.take(1)[0].body.decode()) != "last":
        bodies.append(body)
    consumer.channel.connection.close()
    return bodies


def full_queue(lab: Lab, scene: Scene) -> None:
    """A full queue rolls the whole commit back, without a dead letter. Markers take none of its room."""
    dead = scene.queue("dead")
    limit = {"max_length": 2, "overflow": "reject-publish-dlx", "dead_letter_exchange": "", "dead_letter_routing_key": dead}
    debits, credits = scene.queue("debits"), scene.queue("credits", **limit)
    for name, client in clients(lab):
        outcomes = [client.commit([(debits, body)] + [(credits, body)] * count) for body, count in zip("abcde", (3, 1, 2, 1, 1), strict=True)]
        expect(f"the commits of {name}", outcomes, [ROLLED_BACK, COMMITTED, ROLLED_BACK, COMMITTED, ROLLED_BACK])
        for queue in (debits, credits):
            scene.holds(queue, "b d")
    scene.holds(dead, "")


def refusing_topic(lab: Lab, scene: Scene) -> None:
    """A topic refuses a size or a schema. Aborted records push nothing out of a queue with `drop-head`."""
    lab.walser("schema", "register", f"{scene.name('typed')}-value", stdin='"long"')
    lab.walser("topic", "create", scene.name("typed"), "--partitions=1", "--config=confluent.value.schema.validation=true")
    lab.walser("topic", "create", scene.name("small"), "--partitions=1", "--config=max.message.bytes=1000")
    short, typed, small = scene.filled("a b", max_length=2), scene.queue("typed"), scene.queue("small")
    for name, client in clients(lab):
        for sends in ([(short, "x"), (typed, "x")], [(typed, "x")], [(short, "x"), (small, "x" * 2000)], [(small, "x"), (small, "x" * 990)]):
            expect(f"the commit of {name} to {sends[-1][0]}", client.commit(sends), ROLLED_BACK)
    scene.has(short, 2)
    for queue, bodies in ((short, "a b"), (typed, ""), (small, "")):
        scene.holds(queue, bodies)


def one_batch(lab: Lab, scene: Scene) -> None:
    """A commit of one batch to one partition writes no marker."""
    queue = scene.queue()
    for name, client in clients(lab):
        expect(f"the commit of {name}", client.commit([(queue, "a"), (queue, "b")]), COMMITTED)
    expect("the end of the log", partitions(lab, queue)[0]["end"], 6)


def many_batches(lab: Lab, scene: Scene) -> None:
    """A large commit keeps its order, and can be read as soon as it is answered."""
    queues, bodies = [scene.queue(it) for it in "ab"], [f"{it:020000}" for it in range(100)]
    for name, client in clients(lab):
        expect(f"the commit of {name}", client.commit([(queue, body) for body in bodies for queue in queues]), COMMITTED)
        for queue in queues:
            expect("the first message", scene.admin.basic_get(queue, auto_ack=True)[2], bodies[0].encode())
            expect("whether the others are in order", drain(scene, queue) == bodies[1:], True)


def acknowledgements(lab: Lab, scene: Scene) -> None:
    """They count only with the messages of their commit, and a faulty one stops those."""
    source, target, full = scene.filled("in"), scene.queue("target"), scene.queue("full", max_length=0, overflow="reject-publish")
    with closing(Pika(lab.ports["amqp"][0])) as client:
        for other, outcome in ((full, ROLLED_BACK), (target, COMMITTED)):
            client.channel.basic_ack(scene.get(client.channel, source).tag)
            expect("the commit", client.commit([(target, "out"), (other, "out")]), outcome)
    with closing(Stomp(lab.ports["stomp"][0])) as faulty:
        expect("a commit with a faulty ACK", faulty.commit([(target, "stomp")], "no id"), ROLLED_BACK)
    scene.holds(source, "")
    scene.holds(target, "out out")


def delays(lab: Lab, scene: Scene) -> None:
    """A delayed message comes when it is due, and never if its transaction is aborted."""
    lab.walser("schema", "register", f"{scene.name('typed')}-value", stdin='"long"')
    lab.walser("topic", "create", scene.name("typed"), "--partitions=1", "--config=confluent.value.schema.validation=true",
               "--config=delivery.delay=true")
    first, second, typed = (scene.queue(it) for it in ("first", "second", "typed"))
    with closing(Proton(lab.ports["amqp"][-1])) as client:
        due = time.time() + 5
        client.annotations = {symbol("x-opt-delivery-time"): int(due * 1000)}
        expect("the refused commit", client.commit([(first, "aborted"), (typed, "x")]), ROLLED_BACK)
        expect("the commit", client.commit([(first, "due"), (second, "due")]), COMMITTED)
    for queue in (first, second):
        consumer = scene.consumer(queue)
        consumer.gets("due")
        expect("whether it is due", time.time() >= due - 0.01, True)
        consumer.is_quiet()


def large_replies(_: Lab, scene: Scene) -> None:
    """A commit waits for a requester whose replies fill its mailbox."""
    requests, asker, channel = scene.queue(), scene.consumer("amq.rabbitmq.reply-to", auto_ack=True), scene.channel()
    asker.channel.basic_publish("", requests, b"question", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    address = scene.get(scene.admin, requests, auto_ack=True).properties.reply_to
    channel.tx_select()
    for _count in range(14):
        channel.basic_publish("", address, b"x" * 900_000)
    committer = threading.Thread(target=channel.tx_commit)
    committer.start()
    asker.take(14)
    committer.join()
    asker.is_quiet()


def replies_and_returns(_: Lab, scene: Scene) -> None:
    """Direct replies and returns leave only with a commit that succeeds."""
    requests, full = scene.queue(), scene.queue("full", max_length=0, overflow="reject-publish")
    asker = scene.consumer("amq.rabbitmq.reply-to", auto_ack=True)
    asker.channel.basic_publish("", requests, b"question", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    address, returned = scene.get(scene.admin, requests, auto_ack=True).properties.reply_to, []

    def answer(body: bytes, queue: str) -> None:
        channel = scene.channel()
        channel.add_on_return_callback(lambda *parts: returned.append(parts[-1]))
        channel.tx_select()
        for key in (address, "nowhere", queue):
            channel.basic_publish("", key, body, mandatory=True)
        channel.tx_commit()
        channel.connection.process_data_events()

    with closes("channel", 406):
        answer(b"refused", full)
    answer(b"answer", requests)
    asker.gets("answer")
    expect("the returns", returned, [b"answer"])


def deaf_requester(_: Lab, scene: Scene) -> None:
    """A requester that reads nothing is cancelled after the replies that it has. The worker's commit counts."""
    requests, asker, channel = scene.queue(), scene.consumer("amq.rabbitmq.reply-to", auto_ack=True), scene.channel()
    cancels: list[Any] = []
    asker.channel.add_on_cancel_callback(cancels.append)
    asker.channel.basic_publish("", requests, b"question", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    channel.tx_select()
    request = scene.get(channel, requests)
    for _count in range(30):
        channel.basic_publish("", request.properties.reply_to, b"x" * 900_000)
    channel.basic_ack(request.tag)
    channel.tx_commit()
    channel.close()
    scene.holds(requests, "")
    pump(asker.channel, lambda: cancels)
    expect("the cancellations", len(cancels), 1)


def unsubscribed(lab: Lab, scene: Scene) -> None:
    """A cumulative ACK of STOMP counts whole, although its subscription ends before the commit, or before the ACK."""
    queue, frames = scene.queue(), SimpleQueue[Any]()
    for leaves_first in False, True:
        scene.send(queue, "a b c")
        with closing(Stomp(lab.ports["stomp"][0])) as client:
            client.on_message = frames.put
            client.connection.subscribe(f"/amq/queue/{queue}", "s", ack="client")
            last = [frames.get(timeout=PATIENCE_SECONDS) for _count in range(3)][-1]
            transaction = client.connection.begin()
            if leaves_first:
                client.connection.unsubscribe("s")
            client.connection.ack(last.headers["ack"], transaction=transaction)
            if not leaves_first:
                client.connection.unsubscribe("s")
            client.connection.commit(transaction, receipt="commit")
            expect("the commit", client.answers.get(timeout=PATIENCE_SECONDS), COMMITTED)
        time.sleep(1)
        scene.holds(queue, "")


def recovered(_: Lab, scene: Scene) -> None:
    """`basic.recover` spares what the open transaction has acknowledged."""
    queue, channel = scene.filled("a b c"), scene.channel()
    channel.tx_select()
    channel.basic_ack([scene.get(channel, queue) for _count in range(3)][1].tag)
    channel.basic_recover(requeue=True)
    channel.tx_commit()
    scene.holds(queue, "a c")


def incomplete(lab: Lab, scene: Scene) -> None:
    """AMQP 1.0 rolls a commit back if no queue takes one of its messages, or if one lacks its last frame."""
    queue = scene.queue()
    with closing(Proton(lab.ports["amqp"][0])) as client:
        expect("the commit to a missing queue", client.commit([(queue, "debit"), (scene.name("missing"), "credit")]), ROLLED_BACK)
        expect("the commit to a requester that is gone", client.commit([("amq.gen-gone", "answer")]), COMMITTED)
        client.connection.container.declare_transaction(client.connection.conn, handler=client)
        transaction = client.next()
        whole = transaction.send(client.sender, Message(address=f"/queues/{queue}", body="debit"))
        client.connection.wait(lambda: whole.settled)
        part = client.sender.delivery("part")
        part.local.data = [transaction.id]
        part.update(0x34)
        client.sender.stream(Message(address=f"/queues/{queue}", body="credit").encode()[:-2])
        client.connection.wait(lambda: not part.pending)
        transaction.commit()
        expect("the commit with half a message", client.next(), ROLLED_BACK)
    scene.holds(queue, "")


def freeze(node: Any, is_frozen: bool) -> None:
    """Stops a node's process, or lets it go on."""
    os.kill(node.process.pid, signal.SIGSTOP if is_frozen else signal.SIGCONT)


def halfway(lab: Lab, scene: Scene) -> None:
    """The client's node dies when the log has the first message of a long commit."""
    queue, victim = scene.queue(), lab.nodes[0]

    def kill() -> None:
        until("the first message", lambda: copies(lab, queue, "debit"))
        victim.kill()

    killer = threading.Thread(target=kill)
    killer.start()
    with closing(Pika(lab.ports["amqp"][0])) as client, suppress(*LOST_CONNECTION):
        client.commit([(queue, "debit"), *[(queue, "x" * 300_000)] * 40, (queue, "credit")])
    killer.join()
    revive(lab)
    for name in ("admin", "sender"):
        vars(scene).pop(name, None)
    found = [it for it in drain(scene, queue) if not it.startswith("x")]
    expect("the messages", found, ["debit", "credit"] if found else [])


def dead_requester(lab: Lab, scene: Scene) -> None:
    """A worker's commit counts although the node of its requester has just died."""
    requests = scene.queue()
    victim = next(it for it in lab.nodes if it is not leader(lab, requests))
    scene.ports = itertools.cycle([lab.ports["amqp"][lab.nodes.index(victim)]])
    asker = scene.consumer("amq.rabbitmq.reply-to", auto_ack=True)
    asker.channel.basic_publish("", requests, b"question", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    avoid(lab, scene, victim)
    channel = scene.channel()
    channel.tx_select()
    request = scene.get(channel, requests)
    victim.kill()
    channel.basic_publish("", request.properties.reply_to, b"answer")
    channel.basic_ack(request.tag)
    channel.tx_commit()
    channel.close()
    scene.holds(requests, "")


def under_fire(lab: Lab, scene: Scene) -> None:
    """Each client transfers through each node, while the nodes are killed and frozen in turn. One more client moves messages."""
    debits, credits, inbox, moved, probe = (scene.queue(it) for it in ("debits", "credits", "inbox", "moved", "probe"))
    outcomes: dict[str, str] = {}
    faults: list[BaseException] = []
    is_over = threading.Event()

    def insist(work: Callable[[], None]) -> None:
        while not is_over.is_set():
            try:
                work()
            except LOST_CONNECTION:
                time.sleep(0.3)
            except Exception as error:  # noqa: BLE001
                faults.append(error)
                return

    def transfer(title: str, connect: Callable[[], Client], numbers: Iterator[int]) -> None:
        with closing(connect()) as client:
            while not is_over.is_set():
                body = f"{title}-{next(numbers)}"
                outcomes[body] = UNKNOWN
                outcomes[body] = client.commit([(debits, body), (credits, body), (inbox, body), (probe, body)])

    # For each message of the inbox, the outcomes of the commits that have acknowledged it.
    moves: dict[str, list[str]] = {}

    def move() -> None:
        with closing(Pika(random.choice(lab.ports["amqp"]))) as client:
            while not is_over.is_set():
                delivery, _, body = client.channel.basic_get(inbox)
                if delivery:
                    client.channel.basic_ack(delivery.delivery_tag)
                    attempts = moves.setdefault(body.decode(), [])
                    attempts.append(UNKNOWN)
                    attempts[-1] = client.commit([(moved, body.decode())])

    def progress(when: str, nodes: list[Any]) -> None:
        known = set(outcomes)
        titles = {f"{name}{lab.nodes.index(it)}" for it in nodes for name in openers(lab, 0)}
        until(f"commits {when}", lambda: faults or titles <= {
            body.partition("-")[0] for body, outcome in outcomes.copy().items() if outcome == COMMITTED and body not in known})
        expect("faults of the clients", faults, [])

    works = [partial(transfer, f"{name}{node}", connect, itertools.count())
             for node in range(len(lab.nodes)) for name, connect in openers(lab, node).items()]
    threads = [threading.Thread(target=insist, args=[it], daemon=True) for it in (*works, move)]
    scene.cleanup.callback(is_over.set)
    for it in threads:
        it.start()
    progress("at the start", lab.nodes)
    for node in lab.nodes * (3 // len(lab.nodes)):
        node.kill()
        if others := [it for it in lab.nodes if it is not node]:
            killed_at = time.monotonic()
            avoid(lab, scene, node)
            progress(f"without {node.title}", others)
            # The dead node has left transactions open in this queue too.
            drain(scene, probe)
            print(f"readers go on {time.monotonic() - killed_at:.1f} s after the kill", flush=True)
            expect("whether readers go on in time", time.monotonic() - killed_at < ABANDONED_SECONDS, True)
        revive(lab)
        progress(f"with {node.title}", lab.nodes)
    frozen = random.choice(lab.nodes)
    freeze(frozen, True)
    time.sleep(FREEZE_SECONDS)
    freeze(frozen, False)
    progress("after a freeze", lab.nodes)
    is_over.set()
    for it in threads:
        it.join(PATIENCE_SECONDS)
    lab.brokers.settle()
    for name in ("admin", "sender"):
        vars(scene).pop(name, None)

    debited, credited, left, arrived = (Counter(drain(scene, it)) for it in (debits, credits, inbox, moved))
    print(f"{dict(Counter(outcomes.values()))}; of the unknown, {sum(outcomes[it] == UNKNOWN for it in debited)} are stored", flush=True)
    expect("transfers in one queue only", (debited - credited) + (credited - debited), Counter())
    expect("transfers that are stored twice", [it for it, count in debited.items() if count > 1], [])
    expect("wrong answers", {it: said for it, said in outcomes.items() if said not in (UNKNOWN, COMMITTED if it in debited else ROLLED_BACK)}, {})
    expect("messages that are lost or made up in the move", set(debited) ^ set(left + arrived), set())
    expect("messages that came again after a commit", [it for it, said in moves.items() if COMMITTED in (said if it in left else said[:-1])], [])


def refusals(lab: Lab) -> None:
    """No node fails."""
    lab.start({"transaction.state.log.num.partitions": "3"})
    take(lab, full_queue, refusing_topic, one_batch, many_batches, acknowledgements, delays, replies_and_returns, large_replies,
         deaf_requester, unsubscribed, recovered, incomplete)


def crashes(lab: Lab) -> None:
    """Nodes fail."""
    lab.start({"transaction.state.log.num.partitions": "3"})
    take(lab, halfway, *[dead_requester] * (len(lab.nodes) > 1), under_fire, seconds=8 * PATIENCE_SECONDS)
