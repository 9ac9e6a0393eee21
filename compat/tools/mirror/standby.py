"""A standby takes over from a source that is killed. The old source then follows it, and takes over again."""

import confluent_kafka as kafka

from harness.lab import expect, until
from tools.mirror.moving import is_read_only
from tools.mirror.pair import Pair, refused


def standby(pair: Pair) -> None:
    """The old source has records that were never copied. One of its nodes misses the reversal."""
    old, new = pair.start()
    old.create("orders", partitions=2)
    old.create("windows", "cleanup.policy=compact,delete")
    old.write("windows", range(10), key="key")
    old.create("yesterday")
    old.write("yesterday", range(5))
    old.write("orders", range(300))
    old.commit("billing", "orders", 100)
    pair.mirror("--exclude-groups=early")
    for topic in ("orders", "windows", "yesterday"):
        pair.equal(topic)
    old.trim("yesterday", 5)
    until("the offset", lambda: new.committed("billing", "orders")[0] == 100)
    refused(old.run("mirror", "reverse", "new", "--yes"), "no promoted mirror")
    new.walser("mirror", "pause", "old")
    old.write("orders", range(9_000, 9_200))
    old.commit("billing", "orders", 450)
    old.write("windows", range(10, 20), key="key")
    old.trim("windows", 15)
    old.brokers.kill()
    new.walser("mirror", "promote", "old", "--force", "--yes")
    new.write("orders", range(300, 600))
    for group in ("billing", "early"):
        new.commit(group, "orders", 350)
    new.trim("windows", 5)
    new.create("refunds")
    new.write("refunds", range(5))
    old.restart()
    until("the warning of late records", lambda: "after the promotion" in new.reasons())
    absent = [it for it in old.nodes if it is not old.leader("orders")][-1:]
    for node in absent:
        node.stop()
    old.walser("amqp", "queue", "declare", "orders")
    refused(old.run("mirror", "reverse", "new", "--dry-run"), "the queue 'orders'")
    old.walser("amqp", "queue", "delete", "--yes", "orders")
    expect("what is set aside", [it["set_aside"] for it in old.walser("mirror", "reverse", "new", "--dry-run")], [200, 0, 10, 0])
    old.walser("mirror", "reverse", "new", "--yes")
    until("the records of the standby", lambda: 599 in old.read("orders"))
    for node in absent:
        node.start()
    old.brokers.settle()
    for topic in ("orders", "refunds"):
        pair.equal(topic)
    is_read_only(old, "orders")
    expect("the mirror of each topic", [it.walser("topic", "describe", "orders")[0].get("mirror") for it in (old, new)], ["new", None])
    copies = [any(b"9199" in it.read_bytes() for it in node.data.glob("orders-0.*/*.log")) for node in old.nodes]
    expect("the copies that are set aside", copies, [True] * len(old.nodes))
    until("the end of the warning of late records", lambda: "after the promotion" not in new.reasons())
    new.walser("mirror", "delete", "old")
    old.walser("mirror", "promote", "--yes", "new")
    expect("whether the retention is the topic's own", "retention.ms" in old.walser("topic", "describe", "orders")[0]["settings"], False)
    expect("a topic that is copied anew, and a group that has moved early", (old.read("windows"), old.committed("early", "orders")[0]),
           (list(range(5, 10)), 350))
    old.write("orders", [600])
    expect("what the group gets", old.read("orders", kafka.OFFSET_STORED, "billing"), list(range(350, 601)))
