"""The checks of `edges.py`. Each has a topic and a group of its own name."""

import os
import signal
import ssl
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from typing import Any

from clients.remoting import frames
from clients.remoting.bridge import Bridge, Delivery, Draft, Refused, Settings
from clients.remoting.frames import (
    FAILED,
    FORBIDDEN,
    ILLEGAL,
    NO_SUBSCRIPTION,
    NOBODY,
    NOT_FOUND,
    NOTHING_NEW,
    OFFSET_MOVED,
    OK,
    OLD_SUBSCRIPTION,
    PULL_AGAIN,
    Keys,
)
from clients.remoting.raw import COMMITS, HAS_FILTER, MAY_WAIT, Client, Message, bodies, messages, step
from harness.lab import PASSWORD, Lab, expect, until

PROTOCOL = "rocketmq.remoting"
ONE_SECOND, TWO_HOURS = 1, 18


@dataclass
class Case:
    """One run of a check. On a node with a login, `tls_port` is that of a listener that demands TLS."""

    name: str
    lab: Lab
    cleanup: ExitStack
    tls_port: int = 0

    def client(self, node: int = 0, keys: Keys = NOBODY, **head: Any) -> Client:
        """A new connection."""
        client = Client(f"127.0.0.1:{self.lab.ports[PROTOCOL][node]}", self.name, keys, **head)
        self.cleanup.callback(client.socket.close)
        return client

    def create(self, topic: str, queues: int = 1) -> None:
        """Creates a topic, and waits until every node knows it."""
        self.lab.walser("topic", "create", topic, f"--partitions={queues}")
        self.await_topic(topic, True)

    def await_topic(self, topic: str, exists: bool) -> None:
        """Waits until every node knows a topic, or none. A node alone needs no time for that."""
        def is_known(node: int) -> bool:
            return self.client(node).ask(frames.ROUTE, topic=topic.replace(".", "%")).code == OK

        if len(self.lab.nodes) > 1:
            until(f"the routes of {topic}", lambda: all(is_known(it) == exists for it in range(len(self.lab.nodes))))

    def user(self, role: str, *topics: str) -> Keys:
        """A new user, who may write to topics and read them in the group."""
        name = f"{self.name}-{role}"
        self.lab.walser("acl", "allow", name, "--read", "--group", self.name)
        self.lab.walser("acl", "allow", name, "--read", "--write", *(f"--topic={it}" for it in topics))
        self.lab.walser("user", "create", name, "--password-stdin", stdin=PASSWORD)
        return name, self.lab.walser("user", "key", name, "--password-stdin", stdin=PASSWORD)["key"]


def numbered(prefix: str, count: int) -> list[str]:
    """Bodies that name their offsets."""
    return [f"{prefix}{it}" for it in range(count)]


def retries(client: Client, count: int) -> list[Message]:
    """Waits until the group has so many retries that are due."""
    def due() -> list[Message]:
        found = messages(client.pull(0, topic=f"%RETRY%{client.group}"))
        return found if len(found) >= count else []

    return until(f"{count} retries", due)


def hidden_refusals(case: Case) -> None:
    """A client that would misread a refusal gets no answer. It gets all other answers, and other clients get the refusal."""
    def codes(language: str, version: int, **fields: Any) -> list[int | None]:
        client = case.client(keys=keys, language=language, version=version)
        usual = {"originTopic": case.name, "offset": 0, "delayLevel": TWO_HOURS}
        numbers = [client.post(it, b"", **usual | fields) for it in (frames.GET_OFFSET, frames.SEND_BACK, frames.MEMBERS)]
        if "group" in fields:
            client.catch_up()
            return [client.answers[it].code if it in client.answers else None for it in numbers]
        return [client.answer(it).code for it in numbers]

    keys = case.user("app", case.name)
    member = case.client(keys=keys)
    member.send("failed")
    member.heartbeat()
    for language, version, wanted in [("JAVA", 412, [None, FORBIDDEN, FORBIDDEN]), ("JAVA", 413, [FORBIDDEN] * 3),
                                      ("GO", 317, [FORBIDDEN, None, None])]:
        who = f"the codes for requests 14, 36 and 38 of {language} {version}"
        expect(f"{who} in a forbidden group", codes(language, version, group="other", consumerGroup="other"), wanted)
        expect(f"{who} without an offset", codes(language, version, setZeroIfNotFound="false"), [NOT_FOUND, OK, OK])


def skipping_pull(case: Case) -> None:
    """A pull whose filter has skipped messages says "nothing new" only at the end of the queue, where tools stop."""
    client = case.client()
    client.send(*["x" * 20_000] * 12, TAGS="other")
    client.send("wanted", TAGS="wanted")
    client.send("last", TAGS="other")
    offset = 0
    while (answer := client.pull(offset, subscription="wanted")).code != OK:
        code, later = step(answer)
        expect(f"the code of the pull at {offset}, and whether it moves on", (code, later > offset), (PULL_AGAIN, True))
        offset = later
    expect("whether a pull has only skipped", offset > 0, True)
    expect("the messages", bodies(answer), ["wanted"])
    for offset in (13, 14):
        expect(f"the pull at {offset}", step(client.pull(offset, subscription="wanted")), (NOTHING_NEW, 14))


def reconnect(case: Case) -> None:
    """Before the first heartbeat of a connection, a pull gets its group's only filter or is refused."""
    def pull(node: int) -> frames.Answer:
        return case.client(node).pull(0, 0, expressionType="SQL92")

    def pull_of_go() -> frames.Answer:
        return case.client(2, language="GO").pull(0, subscription=red)

    red, blue, first, second = "colour = 'red'", "colour = 'blue'", case.client(), case.client(1)
    for colour in ("red", "blue"):
        first.send(colour, colour=colour, TAGS=colour)
    expect("the codes in a group without members", (pull(1).code, pull_of_go().code), (NO_SUBSCRIPTION,) * 2)
    expect("the messages for Java, which compares tags itself", bodies(second.pull(0, 0)), ["red", "blue"])
    first.heartbeat(red, "SQL92")
    expect("the messages at each node", [bodies(pull(it)) for it in range(3)], [["red"]] * 3)
    second.heartbeat(blue, "SQL92")
    expect("the code while the members disagree", pull(2).code, NO_SUBSCRIPTION)
    expect("the messages for Go, which calls its condition a tag", bodies(pull_of_go()), ["red"])
    expect("the messages of a member", bodies(second.pull(0, 0, expressionType="SQL92")), ["blue"])
    newer: dict[str, Any] = {"expressionType": "SQL92", "subVersion": 2}
    expect("the code for a newer subscription", second.pull(0, 0, **newer).code, OLD_SUBSCRIPTION)
    second.heartbeat(red, "SQL92", 2)
    expect("the messages after its heartbeat", bodies(second.pull(0, 0, **newer)), ["red"])
    for member in (first, second):
        member.socket.close()
    until("a refusal after the members have gone", lambda: pull(2).code == NO_SUBSCRIPTION)


def reset(case: Case) -> None:
    """The commits that a consumer makes before it follows a reset do not undo it, backwards or forwards."""
    def move(before: int, after: int) -> None:
        waiting = consumer.post_pull(10, HAS_FILTER | MAY_WAIT | COMMITS, commitOffset=before)
        consumer.catch_up()
        operator.do(frames.RESET, timestamp=0, offset=after)
        expect("the pull that has waited", step(consumer.answer(waiting)), (OFFSET_MOVED, after))
        consumer.commit(before)
        expect("the offset after a late commit", operator.committed(), after)
        expect("a late pull", step(consumer.pull(10, HAS_FILTER | COMMITS, commitOffset=before)), (OFFSET_MOVED, after))
        expect("the messages after the reset", bodies(consumer.pull(after)), sent[after:])

    # The consumer sends no heartbeat, like one that has just reached this node.
    consumer, operator, sent = case.client(), case.client(1), numbered("m", 10)
    consumer.send(*sent)
    move(8, 2)
    consumer.commit(4)
    expect("the offset after a new commit", operator.committed(), 4)
    move(4, 9)
    # A lite pull consumer repeats its old offset until it has polled a new message.
    consumer.commit(4)
    expect("the offset after a commit of the skipped one", operator.committed(), 9)
    consumer.commit(10)
    expect("the offset at the end", operator.committed(), 10)


def fewer_queues(case: Case) -> None:
    """Tools show no queue of a member that has gone with its topic, even if a smaller topic has taken the name."""
    def queues() -> Any:
        consumer.heartbeat()
        return case.lab.walser("group", "describe", case.name)[0]["members"][0]["partitions"]

    consumer = case.client()
    consumer.do(frames.UPDATE_TOPIC, b"", **frames.topic_fields(case.name, 2))
    until("the second queue", lambda: consumer.pull(0, queueId=1).code == NOTHING_NEW)
    expect("the queues at first", queues(), [f"{case.name}-1"])
    consumer.do(frames.DELETE_TOPIC)
    case.await_topic(case.name, False)
    expect("the queues without the topic", queues(), [])
    case.create(case.name)
    expect("the code for the queue that is gone", consumer.pull(0, queueId=1).code, FAILED)
    expect("the queues in the new topic", queues(), [])


def recreated(case: Case) -> None:
    """A consumer reads a topic that was deleted and created anew from its start."""
    consumer, operator = case.client(), case.client(1)
    consumer.send(*numbered("old", 5))
    consumer.heartbeat()
    consumer.commit(5)
    operator.do(frames.DELETE_TOPIC)
    case.await_topic(case.name, False)
    case.create(case.name)
    # The old offset exists in the new topic too.
    operator.send(*(sent := numbered("new", 8)))
    consumer.commit(5)
    expect("the offset after a commit for the old topic", operator.committed(), 0)
    expect("a pull at the old offset", step(consumer.pull(5)), (OFFSET_MOVED, 0))
    expect("the messages", bodies(consumer.pull(0)), sent)
    consumer.commit(8)
    expect("the offset after a new commit", operator.committed(), 8)
    expect("a pull beyond the end on a new connection", step(case.client(2).pull(20)), (OFFSET_MOVED, 0))


def forbidden_retry(case: Case) -> None:
    """A consumer gets the retries before one of a topic that it may not read. A reset or the right lets it go on."""
    secret, topic = f"{case.name}-secret", f"%RETRY%{case.name}"
    case.create(secret)
    wide, narrow = case.client(keys=case.user("wide", case.name, secret)), case.client(keys=case.user("narrow", case.name))
    for wide.topic, body in [(case.name, "before"), (secret, "secret"), (case.name, "after")]:
        wide.send(body)
        failed = messages(wide.pull(0))[-1]
        if body == "secret":
            expect("the code without the right", narrow.send_back(failed, ONE_SECOND, originTopic=secret).code, FORBIDDEN)
        expect("the code for sending it back", wide.send_back(failed, ONE_SECOND).code, OK)
    _, hidden, after = retries(wide, 3)
    answer = narrow.pull(0, topic=topic)
    expect("the retries, and the next offset", (bodies(answer), step(answer)[1]), (["before"], hidden.offset))
    answer = narrow.pull(hidden.offset, topic=topic)
    expect("the code and the body at the forbidden retry", (answer.code, answer.body), (FORBIDDEN, b""))
    expect(f"whether the refusal names the offset ({answer.remark})", f"offset {hidden.offset}." in answer.remark, True)
    wide.do(frames.RESET, topic=topic, timestamp=0, offset=after.offset)
    expect("the pull after a reset", step(narrow.pull(hidden.offset, topic=topic)), (OFFSET_MOVED, after.offset))
    expect("the retries after a reset", bodies(narrow.pull(after.offset, topic=topic)), ["after"])
    case.lab.walser("acl", "allow", narrow.keys[0], "--read", "--topic", secret)
    expect("the retries with the right", bodies(narrow.pull(hidden.offset, topic=topic)), ["secret", "after"])


def denied_copies(case: Case) -> None:
    """Denials count for the retries and dead letters that a consumer causes, and for those who read them."""
    client = case.client(keys=case.user("reader", case.name))
    outsider, _ = case.user("outsider", "walser-*", "dlq.*")
    case.lab.walser("acl", "deny", outsider, "--read", "--topic", case.name)
    client.send("real")
    [failed] = messages(client.pull(0))

    for topic, level in ((f"dlq.{case.name}", -1), (f"walser-retry.{case.name}", ONE_SECOND)):
        expect(f"the code for a copy in {topic}", client.send_back(failed, level).code, OK)
        expect(f"the exit code of a test of {topic}", case.lab.run("acl", "test", outsider, "read", topic).returncode, 4)

        case.lab.walser("acl", "deny", client.keys[0], "--write", "--topic", topic)
        expect(f"the code once {topic} is denied", client.send_back(failed, level).code, FORBIDDEN)
        for failures in (1, 17):
            answer = client.offer("made up", {"RETRY_TOPIC": case.name}, topic=f"%RETRY%{case.name}", reconsumeTimes=failures)
            expect(f"the code for a whole message after {failures} failures", answer.code, FORBIDDEN)


def giving_up(case: Case) -> None:
    """The dead letter of an ordered consumer names the topic with its namespace, and keeps large and many properties."""
    case.create(f"shop.{case.name}")
    client = case.client()
    client.topic = client.group = f"shop%{case.name}"
    client.heartbeat()
    client.lock()
    sent = {"large": {"large": "x" * 31_970}, "many": {f"p{it}": "v" for it in range(999)}}
    for offset, (body, properties) in enumerate(sent.items()):
        client.send(body, UNIQ_KEY=body, **properties)
        [failed] = messages(client.pull(offset))
        # Java's client adds these, and leaves the namespace out.
        added = {"RETRY_TOPIC": case.name, "RECONSUME_TIME": "2", "MAX_RECONSUME_TIMES": "2", "DELAY": "5",
                 "ORIGIN_MESSAGE_ID": body, "note": "of the listener"}
        expect(f"the code for `{body}` in a plain send", client.offer(body, failed.properties | added).code, ILLEGAL)
        answer = client.offer(body, failed.properties | added, topic=f"%RETRY%{client.group}", reconsumeTimes=2,
                              maxReconsumeTimes=2)
        expect(f"the code for giving `{body}` up ({answer.remark})", answer.code, OK)
    letters = messages(client.pull(0, topic=f"%DLQ%{client.group}"))
    expect("the dead letters", [(it.body, it.properties.get("UNIQ_KEY"), it.properties.get("RETRY_TOPIC")) for it in letters],
           [(it, it, client.topic) for it in sent])
    for letter in letters:
        lost = [name for name, value in sent[letter.body].items() if letter.properties.get(name) != value]
        expect(f"the properties that `{letter.body}` has lost", lost, [])
    client.send("again", **{"__dlq.errors.delivery.count": letters[0].properties["__dlq.errors.delivery.count"]})
    expect("whether a letter has failed", letters[0].failures > 0, True)
    expect("the failures of one that is sent again", [it.failures for it in messages(client.pull(len(sent)))], [0])


def plain_retry_topic(case: Case) -> None:
    """A retry waits, although someone has created the retry topic without `delivery.delay`."""
    case.lab.walser("topic", "create", f"walser-retry.{case.name}", "--partitions=1")
    client = case.client()
    client.send("late", "soon")
    for failed, level in zip(messages(client.pull(0)), (TWO_HOURS, ONE_SECOND), strict=True):
        answer = client.send_back(failed, level)
        expect(f"the code for sending it back ({answer.remark})", answer.code, OK)
    expect("the retries that are due", [(it.body, it.failures) for it in retries(client, 1)], [("soon", 1)])


def commit_after_leaving(case: Case) -> None:
    """A commit counts if it arrives while its consumer leaves the group, or later."""
    consumer, observer = case.client(), case.client(1)
    consumer.send(*numbered("m", 3))
    consumer.heartbeat()
    consumer.commit(1)
    with ExitStack() as thaw:
        # The leave cannot be stored while the other nodes stand still.
        for node in case.lab.nodes[1:]:
            node.process.send_signal(signal.SIGSTOP)
            thaw.callback(node.process.send_signal, signal.SIGCONT)
            os.waitpid(node.process.pid, os.WUNTRACED)
        leave = consumer.post(frames.LEAVE, clientID=consumer.id)
        consumer.catch_up()
        commit = consumer.post(frames.COMMIT, commitOffset=2)
        consumer.catch_up()
        expect("whether the leave was over before the commit", leave in consumer.answers, False)
    expect("the codes of the leave and the commit", [consumer.answer(it).code for it in (leave, commit)], [OK, OK])
    expect("the offset after a commit during the leave", observer.committed(), 2)
    consumer.commit(3)
    expect("the offset after a later commit", observer.committed(), 3)
    expect("the code for the members of an empty group", observer.ask(frames.MEMBERS).code, FAILED)


def tls_only(case: Case) -> None:
    """A listener for all interfaces serves Java's client with TLS, and nobody without."""
    def start(name: str, kind: str, tls: bool) -> None:
        settings = Settings(name, kind, address, case.name, case.name, keys[0], keys[1], tls)
        java.call("start", name=name, settings=asdict(settings))

    def sends(name: str) -> bool:
        try:
            return bool(java.call("send", name=name, mode="sync", queue=-1, messages=[Draft(name).encoded(case.name)]))
        except Refused:
            return False

    def consume(_: str, message: Delivery) -> str:
        got.append(message.body)
        return "done"

    java = Bridge("java5", case.lab.work / "java")
    case.cleanup.callback(java.kill)
    address, keys = f"127.0.0.1:{case.tls_port}", case.user("app", case.name)
    route = frames.request(frames.ROUTE, {"topic": case.name}, keys=keys)
    trust = ssl.create_default_context(cafile=case.lab.login["WALSER_CA"])
    with trust.wrap_socket(frames.connect(address), server_hostname="127.0.0.1") as connection:
        connection.sendall(route)
        # Otherwise the client would go on to the other listener, which also takes plain frames.
        expect("whether the route names this listener", address.encode() in frames.read(connection).body, True)
    with frames.connect(address) as plain, suppress(ConnectionError):
        plain.sendall(route)
        expect("whether a plain request gets a frame", b'"code"' in plain.recv(1 << 16), False)
    got: list[str] = []
    java.listeners["consumer"] = consume
    start("protected", "producer", True)
    # The first handshake of a JVM can outlast a send's timeout.
    until("a send with TLS", lambda: sends("protected"))
    start("plain", "producer", False)
    expect("whether a send without TLS succeeds", sends("plain"), False)
    start("consumer", "push", True)
    expect("the messages", set(until("a delivery", lambda: got)), {"protected"})
    expect("the stored messages", set(bodies(case.client(keys=keys).pull(0))), {"protected"})


Check = Callable[[Case], None]
# On three nodes without a login.
OPEN: list[Check] = [skipping_pull, reconnect, reset, recreated, fewer_queues, giving_up, plain_retry_topic, commit_after_leaving]
# On one node with a login.
SECURED: list[Check] = [tls_only, hidden_refusals, forbidden_retry, denied_copies]
