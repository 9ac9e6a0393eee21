"""Events of topics: people and tools create, change and delete the topics that the ways rely on."""

import struct
import time
from contextlib import suppress
from http import HTTPStatus

from faults.chaos import messages
from faults.contract import api, clients, guarantees, history
from faults.contract.events.event import Event
from faults.contract.events.operators import outgrow
from faults.contract.history import Span
from faults.contract.machine import Machine
from faults.contract.stage import Stage
from faults.contract.ways import table
from faults.contract.ways.table import Way

NO_TROUBLE = "A person has asked for it, or is refused at once."
SHORT_RETENTION = (("log.retention.ms", "2000"), ("log.roll.ms", "1000"))
# Enough for that retention to pass.
RETENTION_SECONDS = 6
WEEK_MS = str(7 * 24 * 3600 * 1000)
WEAKENINGS = ("cleanup.policy=delete", "durability=relaxed")


def topics_of(stage: Stage, lanes: tuple[str, ...] = table.LANES) -> list[str]:
    """The topics of all ways."""
    return [topic for way in stage.ways for topic in way.topics(lanes)]


def alterable_topics(stage: Stage, lanes: tuple[str, ...] = table.LANES) -> list[str]:
    """Those that a person can create and change. A JetStream stream creates its own topic, and fixes its partitions and retention."""
    return [topic for way in stage.ways if way.store != table.STREAM for topic in way.topics(lanes)]


def expect_streams_to_refuse(stage: Stage, node: Machine, request: str, body: object, rule: int) -> None:
    """Sends a change to the topic of each JetStream stream. The braces in `request` stand for the topic."""
    for way in (it for it in stage.ways if it.store == table.STREAM):
        for topic in way.topics():
            answer = api.ask(node.host, request.format(topic), body)
            if answer.status != HTTPStatus.BAD_REQUEST:
                stage.blame(rule, f"`{request.format(topic)}` with {body} is not refused, and has the status {answer.status}", [way])


def users_of(stage: Stage, internal: str) -> list[Way]:
    """The ways that keep something in an internal topic."""
    return [it for it in stage.ways if internal in it.messages_in + it.progress_in]


def restart(stage: Stage) -> None:
    """Kills all nodes, so that they read all state from the disks again."""
    stage.cluster.kill()
    stage.whole()


def lose_backlog(stage: Stage) -> dict[Way, int]:
    """Leaves a known number of messages in each waiting lane that counts its drops, and lets the writers rest."""
    stage.rest()
    stage.catch_up()
    stage.leave()
    now = time.monotonic()
    # A retained message is a copy, which outlasts its topic.
    counts = stage.shares(it for it in stage.ways if it.drops and it.name != "retained")
    for worker in stage.clients:
        worker.tell("send", history.PLAIN, counts.get(worker.way, 0))
    stage.wait(guarantees.GO_ON, "takes no messages", lambda way, lane: len(lane.acknowledged(now)) >= counts[way],
               (table.WAITING,), counts)
    return counts


def make_again(stage: Stage, node: Machine) -> None:
    """The new topics grow past the ends of the old ones before the waiting readers return."""
    dropped, before = lose_backlog(stage), stage.drops()
    handed_over = {it.topic for it in node.metadata().partitions if it.epoch > 0}
    node.output("topic", "delete", "--yes", *topics_of(stage))
    stage.give_up(Span(0, time.monotonic()), [it for it in stage.ways if it.topics() and it.name != "retained"])

    def still_known() -> str:
        known = {it.topic for member in stage.nodes for it in member.metadata().partitions}
        # MQTT makes the topic of a rule again as soon as a client uses it.
        gone = [topic for way in stage.ways if way.protocol != "mqtt" for topic in way.topics()]
        return next((f"a node still knows the topic {it}" for it in gone if it in known), "")

    stage.cluster.wait(still_known, stage.patience)
    clients.provide(node, stage.ways)
    stage.whole()

    # librdkafka can keep the leader epoch of a deleted topic, and then ignores the new topic's lower one (its issue 4898).
    for worker in stage.clients:
        if worker.way.client == "librdkafka" and handed_over.intersection(worker.way.topics((table.LIVE,))):
            worker.tell("reconnect")
    stage.tell("work")
    outgrow(stage, 0)
    stage.catch_up()
    stage.counted(before, dropped, "were in a deleted topic")


def overtake(stage: Stage, node: Machine) -> None:
    """A retention that a person has set deletes the backlog. A JetStream stream has to refuse it, and keep its messages."""
    began, topics = time.monotonic(), alterable_topics(stage, (table.WAITING,))
    dropped, before = lose_backlog(stage), stage.drops()
    expect_streams_to_refuse(stage, node, "PATCH topics/{}/settings", {"changes": {"retention.ms": "1"}}, guarantees.DELIVERED)
    for topic in topics:
        node.web(f"PATCH topics/{topic}/settings", {"changes": {"retention.ms": "1"}})

    def missing() -> str:
        kept = [it for way in dropped for it in way.topics((table.WAITING,)) if node.web(f"GET topics/{it}/records")["records"]]
        return f"retention leaves records in {kept}" if kept else ""

    stage.cluster.wait(missing, stage.patience)
    for topic in topics:
        node.web(f"PATCH topics/{topic}/settings", {"changes": {"retention.ms": "-1"}})
    stage.whole()
    overtaken = [it for it in stage.ways if it.lane(table.WAITING) in topics and it.name != "retained"]
    stage.give_up(Span(began, time.monotonic()), overtaken)
    stage.tell("work")
    stage.go_on("after retention")
    stage.catch_up()
    stage.counted(before, dropped, "retention has deleted")


def ask_first(stage: Stage) -> None:
    """A Kafka client asks for each topic, which creates it."""
    for topic in alterable_topics(stage):
        stage.nodes[0].ask(messages.METADATA, 7, struct.pack(">i", 1) + messages.string(topic) + b"\1")
    keep_streams(stage, were_made_first=True)


def create_first(stage: Stage) -> None:
    """A person creates each topic, and chooses no retention."""
    for topic in alterable_topics(stage):
        stage.nodes[0].web("POST topics", {"name": topic, "partitions": 1})
    keep_streams(stage, were_made_first=True)


def create_internal(stage: Stage) -> None:
    """A person creates the internal topics, if the cluster allows that."""
    for topic in table.INTERNAL_TOPICS:
        stage.nodes[0].walser("topic", "create", topic, "--partitions", "1" if topic == table.SCHEMAS else "2")
    keep_streams(stage, were_made_first=False)


def keep_streams(stage: Stage, *, were_made_first: bool) -> None:
    """Gives a week's retention to the topics that promise no more than their retention. Queues and internal topics promise more.

    A stream queue promises more only if it has made its topic. A topic that was there first keeps its own retention.
    """
    clients.provide(stage.nodes[0], stage.ways)
    stage.whole()
    letters = [f"dlq.{topic}" for way in stage.ways if way.name == "dead-letter" for topic in way.topics()]
    ways = [it for it in stage.ways if it.store == table.TOPIC or (were_made_first and it.name == "amqp-stream")]
    for topic in letters + [topic for way in ways for topic in way.topics()]:
        stage.nodes[0].web(f"PATCH topics/{topic}/settings", {"changes": {"retention.ms": WEEK_MS}})


def outlast_retention(stage: Stage, node: Machine) -> None:
    """The broker's short retention passes."""
    time.sleep(RETENTION_SECONDS)
    check_internal(stage, node)
    restart(stage)


def check_internal(stage: Stage, node: Machine) -> None:
    """An acknowledgement is worth nothing if retention or a loss of power can take the state behind it."""
    for topic in table.INTERNAL_TOPICS:
        with suppress(OSError):
            settings = {f"{it['name']}={it['value']}" for it in node.web(f"GET topics/{topic}/settings")["items"]}
            # A topic that trims itself is not compacted, and keeps its records for ever.
            harmless = {"cleanup.policy=delete"} if {"retention.ms=-1", "retention.bytes=-1"} <= settings else set()
            for weak in settings.intersection(WEAKENINGS) - harmless:
                stage.blame(guarantees.DELIVERED, f"{topic} has {weak}", users_of(stage, topic))


def grow(stage: Stage, node: Machine) -> None:
    """Keys move to other partitions, so the order across the change is not promised. A JetStream stream has to refuse."""
    expect_streams_to_refuse(stage, node, "POST topics/{}/partitions", {"total": 3}, guarantees.NOT_DELIVERED)
    stage.ways[:] = [it if it.store == table.STREAM else it._replace(is_ordered=False) for it in stage.ways]
    for worker, way in zip(stage.clients, stage.ways, strict=True):
        worker.way = way
    for topic in alterable_topics(stage):
        node.web(f"POST topics/{topic}/partitions", {"total": 3})
    stage.whole()
    stage.go_on("with more partitions")
    # A static member that returns within its session gets its old partitions, as in Kafka.
    time.sleep(table.SESSION_SECONDS)


def alter_internal(stage: Stage, node: Machine) -> None:
    """Each attempt may be refused. What is accepted must do no harm."""
    for topic in table.INTERNAL_TOPICS:
        for setting in (*WEAKENINGS, "retention.ms=1"):
            node.walser("topic", "alter", topic, "--config", setting)
        node.walser("topic", "alter", topic, "--partitions", "7")
        node.walser("topic", "trim", topic, "--all", "--yes")
    outlast_retention(stage, node)


def delete_internal(stage: Stage, node: Machine) -> None:
    """A tool removes the topics that it does not know."""
    for topic in table.INTERNAL_TOPICS:
        if users_of(stage, topic) and node.walser("topic", "delete", "--yes", topic).returncode == 0:
            stage.blame(guarantees.DELIVERED, f"a client has deleted {topic}", users_of(stage, topic))
    restart(stage)


EVENTS = [it._replace(no_trouble=NO_TROUBLE) for it in [
    Event("made-again", "every way's topics are deleted and made again", make_again, leaves_whole=False, needs_new=True),
    Event("overtaken", "a retention that a person has set deletes the backlog", overtake),
    Event("made-by-reader", "a Kafka client has made the topics first, and the broker's retention is short", outlast_retention,
          settings=(*SHORT_RETENTION, ("auto.create.topics.enable", "true")), prepare=ask_first, leaves_whole=False),
    Event("made-by-hand", "a person has made the topics first, and the broker's retention is short", outlast_retention,
          settings=SHORT_RETENTION, prepare=create_first, leaves_whole=False),
    Event("more-partitions", "every way's topics get more partitions", grow, leaves_whole=False),
    Event("internal-created", "a person has made the internal topics, and the broker's defaults are short and relaxed",
          outlast_retention, settings=(*SHORT_RETENTION, ("log.durability", "relaxed")), prepare=create_internal,
          leaves_whole=False),
    Event("internal-altered", "a client weakens, grows and trims the internal topics", alter_internal),
    Event("internal-deleted", "a client deletes the internal topics", delete_internal),
]]
