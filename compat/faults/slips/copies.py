"""What the broker writes or copies by itself obeys denials, in both directions."""

import time
from contextlib import closing

from confluent_kafka import AcknowledgeType, Consumer, ShareConsumer, TopicPartition

from faults.slips.site import Site, is_refused, says
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until

RETRY = {"x-message-ttl": 1, "x-dead-letter-exchange": ""}


def login(authority: object, user: str) -> dict[str, str]:
    """The settings of a Kafka client on a secured site."""
    return {"security.protocol": "SASL_SSL", "ssl.ca.location": str(authority), "sasl.mechanisms": "PLAIN", "sasl.username": user,
            "sasl.password": PASSWORD}


def reject_job(site: Site, group: str, security: dict[str, str]) -> None:
    """A share consumer of the group rejects one record."""
    site.do("topic create jobs --partitions 1")
    site.do("topic produce jobs", "job\n")
    site.do(f"config set --group {group} share.auto.offset.reset=earliest")
    settings = {"bootstrap.servers": site.brokers.bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit"}
    with closing(ShareConsumer(settings | security)) as consumer:
        consumer.subscribe(["jobs"])
        [job] = until("the job", lambda: consumer.poll(1))
        consumer.acknowledge(job, AcknowledgeType.REJECT)
        consumer.commit_sync()


def later_queue(site: Site) -> None:
    """A retry queue is no way into a denied queue, whoever has declared it and whichever protocol writes to it."""
    site.start_secured()
    site.user("shop", "--all --topic '*'")
    site.do("acl deny shop --all --queue payments")
    admin = site.channel()
    site.channel("shop").queue_declare("own", durable=True, arguments=RETRY)
    admin.queue_declare("shared", durable=True, arguments=RETRY)
    admin.queue_bind("shared", "amq.fanout")
    for name in ("payments", "orders"):
        admin.queue_declare(name, durable=True)

    expect("whether AMQP is refused", is_refused(lambda: site.channel("shop").basic_publish("amq.fanout", "payments", b"x")), True)
    for queue in ("own", "shared"):
        done = site.attempt(f"topic produce {queue} --key-separator =", "payments=denied\norders=allowed\n", user="shop")
        expect(f"the exit code of a Kafka producer ({done.stderr})", done.returncode, 0)
    until("the allowed letters", lambda: site.depth("orders") == (2, 0))
    expect("the queues", [site.depth(it) for it in ("payments", "own", "shared")], [(0, 0), (0, 1), (0, 1)])

    site.do("acl remove shop --queue payments")
    until("the letters that have waited", lambda: site.depth("payments") == (2, 0))


def later_denial(site: Site) -> None:
    """A route obeys the denials that its author gets later. Another user's binding keeps working."""
    site.start_secured()
    site.user("shop", "--all --topic '*'")
    arguments = RETRY | {"x-dead-letter-routing-key": "payments"}
    shop = site.channel("shop")
    shop.queue_declare("payments", durable=True)
    shop.queue_declare("retry", durable=True, arguments=arguments)
    shop.queue_bind("payments", "amq.direct", "own")
    site.channel().queue_bind("payments", "amq.direct", "wanted")
    site.do("acl deny shop --write --queue payments")
    site.restart()

    shop = site.channel("shop")
    shop.basic_publish("", "retry", b"held")
    shop.basic_publish("amq.direct", "wanted", b"subscribed")
    expect("whether its own binding is refused", is_refused(lambda: shop.basic_publish("amq.direct", "own", b"x")), True)
    time.sleep(1)
    expect("the queues", [site.depth("payments"), site.depth("retry")], [(1, 0), (0, 1)])

    site.channel().queue_declare("retry", durable=True, arguments=arguments)
    until("the letter of the queue that the admin has taken over", lambda: site.depth("payments") == (2, 0))


def expiring_queue(site: Site) -> None:
    """A queue does not expire while a denied dead letter waits in it."""
    site.start_secured()
    site.user("shop", "--all --topic '*'")
    shop = site.channel("shop")
    shop.queue_declare("payments", durable=True)
    shop.queue_declare("delay", durable=True, arguments=RETRY | {"x-dead-letter-routing-key": "payments", "x-expires": 1000})
    # The consumer keeps the queue until the letter waits.
    messages = shop.consume("delay", inactivity_timeout=0.1)
    next(messages)
    site.do("acl deny shop --write --queue payments")
    site.channel().basic_publish("", "delay", b"held")
    shop.close()

    time.sleep(3)
    site.do("acl remove shop --queue payments")
    until("the letter", lambda: site.depth("payments") == (1, 0), PATIENCE_SECONDS / 2)
    until("the end of the queue", lambda: len(site.walser("amqp", "queues")) == 1)


def closed_letters(site: Site) -> None:
    """A user who is denied a queue reads its dead letters nowhere, not even with a fetch that waits already."""
    authority = site.start_secured()
    site.user("eve", "--all --topic '*' --group '*'")
    site.do("acl deny eve --read --queue pay")
    admin = site.channel()
    admin.queue_declare("pay", durable=True, arguments={"x-message-ttl": 1, "x-dead-letter-exchange": "amq.fanout"})
    admin.queue_declare("dead", durable=True)
    admin.queue_bind("dead", "amq.fanout")
    eve = site.channel("eve")
    own = eve.queue_declare("", exclusive=True).method.queue
    eve.queue_bind(own, "amq.fanout")

    settings = {"bootstrap.servers": site.brokers.bootstrap, "group.id": "eve", "fetch.wait.max.ms": 20_000, "log_level": 0}
    with closing(Consumer(settings | login(authority, "eve"))) as consumer:
        consumer.assign([TopicPartition("dead", 0, 0)])
        expect("the first poll", consumer.poll(2), None)
        admin.basic_publish("", "pay", b"secret")
        until("the dead letter", lambda: admin.queue_declare("dead", passive=True).method.message_count)
        admin.basic_publish("", "dead", b"open")
        first = consumer.poll(PATIENCE_SECONDS)
        expect("the first record of the waiting fetch", first and (first.offset(), first.value()), (1, b"open"))

    expect("whether its own queue is refused", is_refused(lambda: eve.basic_get(own)), True)
    expect("whether the dead-letter queue is refused", is_refused(lambda: site.channel("eve").basic_get("dead")), True)
    says(site.attempt("acl test eve read amqp:/dead").stdout, "no: ", "deny User:eve read on topic pay")
    says(site.do("acl test eve read dead"), "yes: but some dead letters are hidden")

    site.do("acl allow eve --read --topic @copies:dead")
    expect("the letter for an exempt user", site.channel("eve").basic_get("dead")[2], b"secret")
    site.do("acl remove eve --topic @copies:dead")

    admin.queue_delete("dead")
    admin.queue_declare("dead", durable=True)
    says(site.do("acl test eve read amqp:/dead"), "yes")


def closed_queues(site: Site) -> None:
    """A denial of a source opens no exclusive queue to Kafka, and no group writes its dead letters to a user's own queue."""
    authority = site.start_secured()
    site.user("spy", "--all --topic '*' --group '*'")
    admin = site.channel()
    admin.queue_declare("private", exclusive=True)
    admin.queue_declare("pay", durable=True, arguments=RETRY | {"x-dead-letter-routing-key": "private"})
    admin.basic_publish("", "private", b"reply")
    admin.basic_publish("", "pay", b"secret")
    until("the dead letter", lambda: admin.queue_declare("private", passive=True).method.message_count == 2)

    site.do("acl deny spy --read --queue pay")
    says(site.attempt("acl test spy read private").stdout, "no: ")
    read = site.attempt("topic consume private --from start", user="spy")
    expect("what the other user reads", (read.stdout, read.returncode != 0), ("", True))
    expect("the queue in the other user's list of topics", "private" in site.attempt("topic list", user="spy").stdout, False)

    admin.queue_declare("dlq.g", durable=True)
    site.do("config set --topic dlq.g amqp.only=true errors.deadletterqueue.group.enable=true")
    says(site.attempt("config set --group g errors.deadletterqueue.topic.name=dlq.g").stderr, "was refused")
    site.do("config set --topic dlq.g amqp.only=false")
    site.do("config set --group g errors.deadletterqueue.topic.name=dlq.g")
    site.do("config set --topic dlq.g amqp.only=true")
    reject_job(site, "g", login(authority, "admin"))
    until("the refusal", lambda: "belongs to an AMQP queue" in site.nodes[0].log.read_text())
    expect("the messages of the queue", admin.queue_declare("dlq.g", passive=True).method.message_count, 0)


def failing_letters(site: Site) -> None:
    """Health names a group whose dead letters cannot be written, until its dead-letter topic takes them."""
    def is_named() -> bool:
        return "dead_letters_fail" in str(site.call("GET", "health")[1])

    site.start()
    site.do("config set --group w errors.deadletterqueue.topic.name=dlq.missing")
    reject_job(site, "w", {})
    until("the finding", is_named)
    site.do("topic create dlq.missing --config errors.deadletterqueue.group.enable=true")
    until("the end of the finding", lambda: not is_named())


def shared_retries(site: Site) -> None:
    """A retry that returns to its queue brings no denial of the retry queue's other sources along."""
    site.start_secured()
    site.user("bob", "--all --topic '*'")
    site.do("acl deny bob --read --queue pay")
    admin = site.channel()
    admin.queue_declare("retry", durable=True, arguments=RETRY)
    admin.queue_bind("retry", "amq.fanout")
    for name in ("pay", "mail"):
        admin.queue_declare(name, durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
        admin.basic_publish("", name, name.encode())
        admin.basic_reject(admin.basic_get(name)[0].delivery_tag, requeue=False)

    until("both retries", lambda: [site.depth("pay"), site.depth("mail")] == [(1, 0)] * 2)
    expect("the retried message", site.channel("bob").basic_get("mail")[2], b"mail")


def redeclared_queue(site: Site) -> None:
    """A retry keeps the denial of its first queue if the queue that it returns to was declared anew."""
    site.start_secured()
    site.user("eve", "--read --topic '*'")
    site.do("acl deny eve --read --topic pay")
    admin = site.channel()
    for name, target in (("pay", "work"), ("work", "retry"), ("retry", "work")):
        admin.queue_declare(name, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target})

    def reject(queue: str, target: str) -> None:
        admin.basic_reject(admin.basic_get(queue)[0].delivery_tag, requeue=False)
        until(f"the letter in {target}", lambda: site.depth(target) == (1, 0))

    admin.basic_publish("", "pay", b"secret")
    reject("pay", "work")
    reject("work", "retry")
    admin.queue_delete("work")
    admin.queue_declare("work", durable=True)
    reject("retry", "work")
    says(site.attempt("acl test eve read amqp:/work").stdout, "no: ", "deny User:eve read on topic pay")


def mirrored_letters(site: Site) -> None:
    """A mirror with ACLs closes dead letters as its source does."""
    source = Site(site.work / "source", 1, site.cleanup)
    authority = source.start_secured()
    source.user("eve", "--read --topic '*'")
    source.do("acl deny eve --read --topic pay")
    source.user("ann", "--read --topic '*'")
    source.do("acl deny ann --read --topic staff")
    source.do("topic create dead")
    admin = source.channel()
    admin.queue_declare("dead", durable=True)
    admin.queue_declare("pay", durable=True, arguments=RETRY | {"x-dead-letter-routing-key": "dead"})
    admin.basic_publish("", "pay", b"secret")
    until("the letter", lambda: source.depth("dead") == (1, 0))

    sources = site.work / "sources"
    sources.mkdir()
    site.nodes[0].settings["mirror.sources.dir"] = str(sources)
    site.start_secured()
    (sources / "old.properties").write_text(
        f"bootstrap.servers={source.brokers.bootstrap}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nssl.truststore.type=PEM\n"
        f'ssl.truststore.location={authority}\nsasl.jaas.config=PlainLoginModule required username="admin" password="{PASSWORD}";\n')
    site.do("mirror create old --topics dead --acls")
    until("the ACLs", lambda: "eve" in site.do("acl list"))
    says(site.attempt("acl test eve read amqp:/dead").stdout, "no: ", "deny User:eve read on topic pay")

    admin.queue_declare("staff", durable=True, arguments=RETRY | {"x-dead-letter-routing-key": "dead"})
    admin.basic_publish("", "staff", b"salaries")
    until("the mirrored letter", lambda: "salaries" in site.attempt("topic consume dead").stdout)
    says(site.attempt("acl test ann read amqp:/dead").stdout, "no: ", "deny User:ann read on topic staff")


def shared_names(site: Site) -> None:
    """Denials of either protocol apply where MQTT meets `amq.topic`."""
    site.start_secured()
    site.do("config set 'mqtt.amq.topic.filters=plant/#'")
    site.user("eve", "--all --topic '*'")
    site.do("acl deny eve --read --mqtt plant/secret")
    site.do("acl deny eve --write --exchange amq.topic")
    eve = site.channel("eve")
    eve.queue_declare("tap", durable=True)
    eve.queue_bind("tap", "amq.topic", "#")

    for user, name in (("admin", "secret"), ("eve", "forged"), ("admin", "open")):
        site.device(name, user)[0].publish(f"plant/{name}", name, qos=1).wait_for_publish()
    expect("the copies", [eve.basic_get("tap")[2] for _ in range(2)], [b"open", None])
