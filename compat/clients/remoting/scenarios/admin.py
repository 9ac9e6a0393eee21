"""mqadmin. The tool prints its errors and ends with 0, so the checks read what it prints."""

import re
import time
from pathlib import Path

from clients.remoting.bridge import Draft, now_ms
from clients.remoting.scene import JAVA, QUEUES, Scene, eventually, scenario, until
from harness.lab import expect


def attempt(scene: Scene, command: str) -> str:
    """What a command prints, with single spaces. NAME, CLUSTER and BROKER stand for those of the scene."""
    names = {"NAME": scene.name, "CLUSTER": scene.site.cluster, "BROKER": scene.site.broker_name}
    words = [names.get(it, it) for it in command.split()]
    return re.sub(r"[ \t]+", " ", scene.bridge.call("mqadmin", words=[*words, "-n", scene.servers()]))


def mqadmin(scene: Scene, command: str, *wanted: str) -> str:
    """Runs a command that has to succeed, and to print these patterns."""
    text = attempt(scene, command)
    if errors := re.findall(r".*Exception.*", text):
        raise RuntimeError(f"mqadmin {command}: {'; '.join(errors)[:500]}")
    if missing := [it for it in wanted if not re.search(it, text, re.MULTILINE)]:
        raise RuntimeError(f"mqadmin {command} does not print {missing}, but {text[:700]!r}")
    return text


def body_of(text: str) -> str:
    """The body of a message that a query has found. The tool writes it into a file under /tmp."""
    path = Path(re.findall(r"Message Body Path: (.*)", text)[0])
    body = path.read_text()
    path.unlink()
    return body


@scenario(clients=JAVA, queues=0)
def admin_cluster(scene: Scene) -> None:
    """`clusterList`. The tool 4.9 needs a misspelled field that Apache 5 no longer has."""
    mqadmin(scene, "clusterList", rf"^{scene.site.cluster} {scene.site.broker_name} 0 127\.0\.0\.1:\d+ \S")


@scenario(clients=JAVA, queues=0, is_slow=True)
def admin_topics(scene: Scene) -> None:
    """`updateTopic`, `topicList`, `topicRoute`, `topicStatus` and `deleteTopic`."""
    site = scene.site
    for queues in (2, 3):
        mqadmin(scene, f"updateTopic -c CLUSTER -t NAME -r {queues} -w {queues}", "success")
        site.await_route(scene.name)
        eventually("queues in the route", lambda: re.findall(r'QueueNums":(\d+)', attempt(scene, "topicRoute -t NAME")),
                   [str(queues)] * 2)
    mqadmin(scene, "topicList", f"^{scene.name}$")
    scene.producer().send("one", "two", queue=1)
    mqadmin(scene, "topicStatus -t NAME", rf"^{site.broker_name} 1 0 2 20\d\d-", f"^{site.broker_name} 2 0 0")
    mqadmin(scene, "deleteTopic -c CLUSTER -t NAME", "from cluster .* success", "from NameServer success")
    until("the end of the route", lambda: not site.has_route(scene.name))


@scenario(clients=JAVA, is_slow=True)
def admin_groups(scene: Scene) -> None:
    """`updateSubGroup`, `consumerConnection`, `consumerProgress` and `deleteSubGroup`."""
    mqadmin(scene, "updateSubGroup -c CLUSTER -g NAME", "success")
    producer, consumer = scene.producer(), scene.consumer(tags="a || b")
    for queue in range(QUEUES):
        producer.send(Draft(f"read{queue}", tag="a"), queue=queue)
    eventually("the group's offsets", scene.committed, QUEUES)
    mqadmin(scene, "consumerConnection -g NAME", f"@{consumer.settings.name}", rf"{scene.name} .*a \|\| b", "CONSUME_PASSIVELY",
            "CLUSTERING", "CONSUME_FROM_FIRST_OFFSET")
    mqadmin(scene, "consumerProgress", rf"^{scene.name} 1 V")
    consumer.stop()
    producer.send("unread", "unread too", queue=2)
    mqadmin(scene, "consumerProgress -g NAME", f"^{scene.name} {scene.site.broker_name} 2 3 1 2 ", "Diff Total: 2$")
    mqadmin(scene, "deleteSubGroup -c CLUSTER -g NAME -r true", "success")
    # Apache 5 does not know the field with which the tool 4.9 asks for this.
    if not (scene.is_peer and scene.bridge.client == "java4"):
        eventually("the offsets of the deleted group", scene.committed, 0)


@scenario(clients=JAVA, is_slow=True)
def admin_reset(scene: Scene) -> None:
    """`resetOffsetByTime` moves a running group back, and a stopped one forward."""
    producer, consumer = scene.producer(), scene.consumer()
    old = producer.spread("old")
    time.sleep(0.1)
    middle = now_ms()
    time.sleep(0.1)
    new = producer.spread("new")
    consumer.awaits(old + new)
    eventually("the group's offsets", scene.committed, 2 * QUEUES)
    mqadmin(scene, f"resetOffsetByTime -g NAME -t NAME -s {middle}")
    consumer.awaits(old + new + new)
    expect("old messages", sorted(it for it in consumer.bodies() if it in old), old)
    consumer.stop()
    producer.spread("skipped")
    time.sleep(0.1)
    middle = now_ms()
    time.sleep(0.1)
    last = producer.spread("last")
    mqadmin(scene, f"resetOffsetByTime -g NAME -t NAME -s {middle}")
    scene.consumer().gets(last)


@scenario(clients=JAVA)
def admin_messages(scene: Scene) -> None:
    """`sendMessage`, `printMsg` and `queryMsgByOffset`."""
    mqadmin(scene, "sendMessage -t NAME -p hello -c greeting -k key-1 -b BROKER -i 2", "SEND_OK")
    mqadmin(scene, "printMsg -t NAME", "BODY: hello", "TAGS=greeting")
    found = mqadmin(scene, "queryMsgByOffset -t NAME -b BROKER -i 2 -o 0", r"Tags: \[greeting\]", r"Keys: \[key-1\]")
    expect("the body", body_of(found), "hello")


@scenario(clients=JAVA, queues=0)
def admin_queries(scene: Scene) -> None:
    """`queryMsgByKey` and `queryMsgByUniqueKey`, and with the tool of 5.5 `queryMsgById`."""
    mqadmin(scene, "updateTopic -c CLUSTER -t NAME -r 2 -w 2", "success")
    scene.site.await_route(scene.name)
    first, second, other = scene.producer().send(Draft("first", keys=["order-7", "user-3"]), Draft("second", keys=["order-7"]),
                                                 Draft("other", keys=["order-8"]))
    time.sleep(1)
    expect("a message with another key", other.id in mqadmin(scene, "queryMsgByKey -t NAME -k order-7", first.id, second.id), False)
    mqadmin(scene, "queryMsgByKey -t NAME -k user-3", first.id)
    expect("the body by id", body_of(mqadmin(scene, f"queryMsgByUniqueKey -t NAME -i {second.id}", "Message Body Path")), "second")
    if scene.bridge.client == "java5":
        found = mqadmin(scene, f"queryMsgById -t NAME -i {other.offset_id}", "Message Body Path")
        expect("the body by offset id", body_of(found), "other")


@scenario(clients=JAVA, on_peer=False)
def admin_limits(scene: Scene) -> None:
    """Walser refuses fewer queues, a group that may not consume, the deletion of a group with members, and other commands."""
    consumer = scene.consumer()
    consumer.awaits(scene.producer().spread("kept"))
    for command in ("updateTopic -c CLUSTER -t NAME -r 2 -w 2", "updateSubGroup -c CLUSTER -g NAME -s false",
                    "deleteSubGroup -c CLUSTER -g NAME"):
        expect(f"whether `{command}` fails", "Exception" in attempt(scene, command), True)
    text = attempt(scene, f"getBrokerConfig -b {scene.site.brokers[0]}")
    expect(f"whether getBrokerConfig is not supported ({text[:300]})", "not supported" in text, True)
