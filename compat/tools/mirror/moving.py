"""The way from one cluster to another, while nothing fails."""

import json
import re
import time
from contextlib import closing
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import confluent_kafka as kafka

from harness.lab import PASSWORD, expect, until
from tools.mirror.pair import Pair, Side, refused


def is_read_only(side: Side, topic: str) -> None:
    """No way leads into a mirror."""
    refused(side.run("topic", "produce", topic, stdin="1\n"), "read-only")
    try:
        urlopen(Request(f"http://{side.http[0]}/api/v1/topics/{topic}/records", b'{"records": [{"value": "1"}]}',
                        {"content-type": "application/json"}))
    except HTTPError as error:
        expect("the answer over HTTP", (error.code, "read-only" in error.read().decode()), (403, True))
    else:
        raise RuntimeError("HTTP has written to a mirror")
    try:
        side.trim(topic, 200)
    except kafka.KafkaException as error:
        expect("the answer to a trim", error.args[0].code(), kafka.KafkaError.POLICY_VIOLATION)
    else:
        raise RuntimeError("a mirror was trimmed")


def moving(pair: Pair) -> None:
    """Batches, offsets and new partitions follow. A consumer changes its address, and goes on where it was."""
    old, new = pair.start()
    old.create("orders", partitions=2)
    for topic in ("orders.empty", "other"):
        old.create(topic)
        old.write(topic, range(10))
    old.trim("orders.empty", 10)
    for part, codec in enumerate(("none", "lz4", "zstd", "gzip")):
        old.write("orders", range(part * 100, part * 100 + 100), kafka.Producer(old.client | {"compression.type": codec, "linger.ms": 50}))
    old.trim("orders", 150)
    old.commit("billing", "orders", 170, "a text")
    new.walser("mirror", "create", "old", "--topics=orders.*", "--groups=*")
    for end in ("commit_transaction", "abort_transaction"):
        getattr(old.write("orders", range(400, 410), old.begin("shop")), end)()
    pair.equal("orders", start=200)
    until("the committed records", lambda: 409 in new.read("orders"))
    expect("the records", new.read("orders"), list(range(150, 410)))
    until("the offset", lambda: new.committed("billing", "orders") == (170, "a text"))
    is_read_only(new, "orders")
    admin = kafka.admin.AdminClient(old.client)
    admin.create_partitions([kafka.admin.NewPartitions("orders", 3)])["orders"].result()
    until("the third partition", lambda: len(new.status()["partitions"]) == 4)
    old.write("orders", range(5), partition=2)
    pair.equal("orders", 2)
    until("no lag", lambda: {(it["state"], it["lag"]) for it in new.status()["partitions"]} == {("copying", 0)})
    expect("the backlog", {it["topic"]: it["waiting"] for it in new.walser("backlog", "--kind=mirror")["items"]}, {"orders": 0, "orders.empty": 0})
    old.commit("replay", "orders", 300)
    until("the second offset", lambda: new.committed("replay", "orders")[0] == 300)
    new.walser("mirror", "pause", "old")
    time.sleep(0.5)
    expect("the lag of a paused mirror", {it["lag"] for it in new.status()["partitions"]}, {None})
    old.commit("replay", "orders", 200)
    old.write("orders", range(410, 420))
    old.commit("billing", "orders", 427)
    new.walser("mirror", "promote", "old", "--dry-run")
    refused(new.run("mirror", "delete", "old"), "read-only topics")
    new.walser("mirror", "resume", "old")
    until("the last offset", lambda: new.committed("billing", "orders")[0] == 427)
    new.commit("billing", "orders", 432)
    until("the end of a trial's offset", lambda: new.committed("billing", "orders")[0] == 427)
    new.commit("billing", "orders.empty", 10)
    until("the refusal of the promotion", lambda: (it := new.run("mirror", "promote", "--yes", "old", "--wait=4s")).returncode
          and "billing has an offset for orders.empty-0 only here" in it.stderr)
    with closing(new.reader("replay")) as trial:
        trial.subscribe(["orders.empty"])
        until("the member", lambda: (trial.poll(0.1), trial.assignment())[1])
        new.walser("group", "delete", "--yes", "billing")
        until("the wait for the member", lambda: "replay has members here" in new.reasons())
    expect("the stage", new.walser("mirror", "promote", "--yes", "old")["stage"], "promoted")
    for topic in ("orders", "orders.empty"):
        new.write(topic, range(420, 425))
    expect("the offset that went back", new.committed("replay", "orders")[0], 200)
    expect("what the group gets", new.read("orders", kafka.OFFSET_STORED, "billing"), list(range(415, 425)))
    expect("the records of a topic that was empty", new.read("orders.empty", 10), list(range(420, 425)))
    old.write("orders", range(1))
    until("the warning", lambda: "offsets 432 to 432 of orders-0" in new.reasons())
    new.walser("mirror", "delete", "old")
    new.restart()
    expect("the records at last", new.read("orders"), list(range(150, 425)))


def settings(pair: Pair) -> None:
    """Settings follow, unless they would delete records. A topic that is here already stays as it is."""
    for node in pair.old.nodes:
        node.settings |= {"log.retention.ms": "9999999999"}
    old, new = pair.start()
    old.create("orders", "max.message.bytes=5000000", "min.insync.replicas=2")
    for side in (old, new):
        side.create("taken")
    if not pair.is_kafka:
        old.walser("amqp", "queue", "declare", "jobs")
    pair.mirror()
    until("the conflict", lambda: "taken is not copied" in new.reasons() and new.status()["partitions"])
    expect("the settings", [new.setting("orders", it) for it in ("retention.ms", "max.message.bytes", "min.insync.replicas")],
           ["9999999999", "5000000", "1"])
    new.walser("config", "set", "--topic=orders", "max.message.bytes=6000000")
    old.walser("config", "set", "--yes", "--topic=orders", "retention.ms=1000", "segment.ms=600000")
    until("the change that waits", lambda: "retention.ms=1000 at the source" in new.reasons())
    expect("the settings", [new.setting("orders", it) for it in ("retention.ms", "max.message.bytes", "segment.ms")],
           ["9999999999", "6000000", "600000"])
    refused(done := new.run("mirror", "promote", "--yes", "old", "--wait=2s"), "taken is not copied")
    expect("whether it names a setting, for which it does not wait", "retention.ms" in done.stderr, False)
    new.walser("mirror", "create", "second", "--source=old", "--topics=orders,ordres", "--groups=biling")
    until("the mistyped patterns", lambda: re.findall("'(.*?)' matches no", new.reasons("second")) == ["biling", "ordres"])
    until("the owner of the topic", lambda: "belongs to the mirror old" in new.reasons("second"))
    new.walser("mirror", "delete", "second")
    new.walser("mirror", "set", "old", "--exclude=taken")
    expect("the copied topics", {it["topic"] for it in new.walser("mirror", "promote", "--yes", "old")["partitions"]}, {"orders"})
    for words, error in ((("x", "--topics=a|b"), "is no pattern"), (("../old", "--topics=a"), "ASCII letters"), (("x", "--topics=a"), "cannot read"),
                         (("new", "--topics=a"), "id of this cluster"), (("old", "--topics=a"), "already")):
        refused(new.run("mirror", "create", *words), error)


def secured(pair: Pair) -> None:
    """With TLS and the least rights at the source. Rules and schemas follow, and only a super user has a say."""
    old, new = pair.old, pair.new
    authority = old.start_secured()
    own_authority = new.start_secured()
    for side, user in ((old, "copier"), (new, "operator")):
        side.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
    new.walser("acl", "allow", "operator", "--cluster", "--all")
    new.walser("acl", "allow", "shop", "--topic=local", "--read")
    old.walser("acl", "allow", "copier", "--topic=*", "--read", "--action=describe-configs")
    old.walser("acl", "allow", "copier", "--group=*", "--action=describe")
    old.walser("acl", "allow", "copier", "--cluster", "--action=describe")
    old.walser("acl", "allow", "shop", "--topic=orders", "--write")
    old.walser("acl", "allow", "alice", "--topic=refunds", "--read")
    old.create("orders")
    old.walser("topic", "produce", "orders", stdin="1\n")

    def register(side: Side, subject: str, *fields: str) -> object:
        schema = {"type": "record", "name": "R", "fields": [{"name": it, "type": "int", "default": 0} for it in fields]}
        (file := pair.work / "schema.avsc").write_text(json.dumps(schema))
        done = side.run("schema", "register", subject, str(file))
        return done.stderr or json.loads(done.stdout)["id"]

    def give_login(password: str, user: str = "copier", name: str = "old") -> None:
        side, trusted = (old, authority) if name == "old" else (new, own_authority)
        (pair.sources / f"{name}.properties").write_text(
            f"\ufeffbootstrap.servers = {side.brokers.bootstrap}\r\nsecurity.protocol=SASL_SSL\r\nsasl.mechanism=SCRAM-SHA-256\r\n"
            f'ssl.truststore.type=PEM\r\nssl.truststore.location={trusted}\r\nsasl.jaas.config=x required \\\r\n username="{user}" password="{password}";\r\n')

    register(old, "taken-value", "x")
    register(new, "own-value", "y")
    ids = [register(old, "orders-value", *it) for it in ("a", "ab")]
    give_login("a-wrong-secret")
    refused(done := new.run("mirror", "create", "old", "--topics=*"), "cannot be used")
    expect("whether the error has the password", "a-wrong-secret" in done.stderr, False)
    give_login(PASSWORD)
    file = pair.sources / "old.properties"
    for key in ("bootstrap.servers", "security.protocol", "schema.registry.url"):
        file.write_text(f"{file.read_text()}{key}=http://127.0.0.1:{old.nodes[0].port}/\\\nbasic.auth.user.info=copier:{PASSWORD}\n")
        refused(done := new.run("mirror", "create", "old", "--topics=*"), key)
        expect(f"whether the error of a joined line has the password of {key}", PASSWORD in done.stderr, False)
        give_login(PASSWORD)
    new.login["WALSER_USER"] = "operator"
    refused(new.run("mirror", "create", "old", "--topics=*"), "only a super user")
    new.login["WALSER_USER"] = "admin"
    pair.mirror("--acls", "--schemas")
    until("the missing permission", lambda: "describe-configs on its cluster" in new.reasons())
    old.walser("acl", "allow", "copier", "--cluster", "--action=describe-configs")
    pair.equal("orders")
    until("the rules", lambda: "orders" in json.dumps(new.walser("acl", "list")))
    expect("rules on the cluster", [it for it in new.walser("acl", "list") if "copier" in str(it) and "cluster" in str(it)], [])
    until("the schemas", lambda: new.run("schema", "show", "orders-value:2").returncode == 0)
    expect("the id of a copied schema, and whether another is refused",
           (register(new, "orders-value", *"ab"), "id" in str(register(new, "orders-value", *"abc"))), (ids[1], True))
    until("the subject whose id is taken", lambda: "taken-value:1" in new.reasons())
    for more in ((), ("--permanent",)):
        old.walser("schema", "delete", "taken-value", "--yes", *more)
    old.walser("acl", "remove", "shop", "--topic=orders", "--write")
    last = register(old, "orders-value", *"abd")
    new.walser("mirror", "promote", "--yes", "old")
    rules = json.dumps(new.walser("acl", "list"))
    expect("the copied rule and the own one", ("orders" in rules, "local" in rules), (False, True))
    expect("the ids", [register(new, "orders-value", *it) for it in ("abd", "abc")], [last, 1_005])
    new.walser("acl", "remove", "alice", "--topic=refunds", "--read")
    give_login(PASSWORD, "admin", "new")
    old.walser("mirror", "reverse", "new", "--yes")
    until("the end of a rule that the standby has revoked", lambda: "refunds" not in json.dumps(old.walser("acl", "list")))


def rate(pair: Pair) -> None:
    """A limit holds the copy back, and its lag shows. So does a source that is away."""
    old, new = pair.start()
    old.create("orders")
    old.walser("bench", "produce", "orders", "--size=1000", "--records=20000")
    pair.mirror("--rate=100KiB")
    until("the lag", lambda: any(it["lag"] for it in new.status()["partitions"]))
    time.sleep(2)
    expect("whether the lag is still there", new.status()["partitions"][0]["lag"] > 15_000, True)
    until("the metric", lambda: new.metric('walser_backlog_waiting{kind="mirror",reader="old",topic="orders"}') > 10_000)
    new.walser("mirror", "set", "old", "--rate=none")
    pair.equal("orders")
    old.brokers.kill()
    until("the finding", lambda: "mirror_stalled" in urlopen(f"http://{new.http[0]}/api/v1/health").read().decode())
