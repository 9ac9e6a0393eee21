"""Logins, ACLs and virtual hosts, which only Walser's command line can set up."""

import json
import ssl
import time
from contextlib import ExitStack, suppress

import pika
from errors import Action
from pika.exceptions import AMQPConnectionError, AMQPError, ChannelClosedByBroker
from scene import Consumer, Scene, closes, play

from harness.lab import PASSWORD, Lab, expect, until

# What each user may do. The queue `q` is the topic `q`, and the exchange `x` is the resource `@/x`.
RULES = {
    "nobody": [],
    "creator": ["--action create --topic new --topic @/new"],
    "writer": ["--write --topic q"],
    "reader": ["--read --topic q"],
    "publisher": ["--write --topic @/x"],
    "listener": ["--read --topic @/x"],
    "binder": ["--write --topic q", "--read --topic @/x"],
    "replier": ["--action create,write --queue amq.gen-*"],
    "deleter": ["--action delete --topic new --topic @/new"],
}
# Each action, and the users who may take it. A publish through `x` needs no right on the queue behind it.
ACTIONS: dict[str, tuple[Action, set[str]]] = {
    "declare a queue": (lambda it, _: it.queue_declare("new", durable=True), {"creator"}),
    "declare an exchange": (lambda it, _: it.exchange_declare("new", durable=True), {"creator"}),
    "bind": (lambda it, queue: it.queue_bind(queue, "x", "k"), {"binder"}),
    "purge": (lambda it, queue: it.queue_purge(queue), {"reader"}),
    "get": (lambda it, queue: it.basic_get(queue), {"reader"}),
    "consume": (Consumer, {"reader"}),
    "publish to the queue": (lambda it, queue: it.basic_publish("", queue, b"direct"), {"writer", "binder"}),
    "publish to the exchange": (lambda it, _: it.basic_publish("x", "k", b"routed"), {"publisher"}),
    "delete a queue": (lambda it, _: it.queue_delete("new"), {"deleter"}),
    "delete an exchange": (lambda it, _: it.exchange_delete("new"), {"deleter"}),
}


def rights(lab: Lab) -> None:
    """A user may do what the ACLs allow, and nothing else."""
    tls = ssl.create_default_context(cafile=lab.start_secured())
    for user, rules in RULES.items():
        lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
        for rule in rules:
            lab.walser("acl", "allow", user, *rule.split())
    time.sleep(1)

    def logins(scene: Scene) -> None:
        for login in (("writer", "wrong"), ("unknown", PASSWORD), ("guest", "guest")):
            found = "no error"
            try:
                scene.connect(login, tls)
            except AMQPConnectionError as error:
                found = str(error)
            expect(f"the login of {login[0]}", "(403) 'ACCESS_REFUSED - Login was refused" in found or found, True)
        try:
            scene.connect(("writer", PASSWORD))
        except AMQPError:
            return
        raise RuntimeError("expected that a login without TLS is refused")

    def acls(scene: Scene) -> None:
        scene.admin = scene.channel(login=("admin", PASSWORD), tls=tls)
        scene.admin.queue_declare("q", durable=True)
        scene.admin.exchange_declare("x", durable=True)
        connections = {user: scene.connect((user, PASSWORD), tls) for user in RULES}
        for title, (action, allowed) in ACTIONS.items():
            # Those who are refused come first, while there is still something to refuse.
            for user in sorted(RULES, key=allowed.__contains__):
                channel, code = connections[user].channel(), 0
                try:
                    channel.confirm_delivery()
                    action(channel, "q")
                    channel.close()
                except ChannelClosedByBroker as error:
                    code = error.reply_code
                expect(f"the code when {user} tries to {title}", code, 0 if user in allowed else 403)
        channel = connections["publisher"].channel()
        channel.confirm_delivery()
        with closes("channel", 406):
            channel.basic_publish("x", "k", b"forged", pika.BasicProperties(user_id="admin"))
        scene.holds("q", "direct direct routed")

    def detours(scene: Scene) -> None:
        """Neither `CC` nor dead letters lead into a queue that the user may not write to."""
        scene.admin = scene.channel(login=("admin", PASSWORD), tls=tls)
        scene.admin.queue_declare("secret", durable=True)
        with suppress(ChannelClosedByBroker):
            writer = scene.channel(is_confirmed=True, login=("writer", PASSWORD), tls=tls)
            writer.basic_publish("", "q", b"copy", pika.BasicProperties(headers={"CC": ["secret"]}))
        scene.holds("secret", "")
        for exchange, key in (("x", "k"), ("", "secret")):
            with closes("channel", 403):
                scene.channel(login=("creator", PASSWORD), tls=tls).queue_declare(
                    "new", durable=True, arguments={"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key})
        with closes("channel", 403):
            scene.channel(login=("creator", PASSWORD), tls=tls).exchange_declare("new", arguments={"alternate-exchange": "x"})

    def denials(scene: Scene) -> None:
        """The default exchange is no way around the denial of one queue."""
        scene.admin = scene.channel(login=("admin", PASSWORD), tls=tls)
        scene.admin.queue_declare("denied", durable=True)
        lab.walser("user", "create", "most", "--password-stdin", stdin=PASSWORD)
        lab.walser("acl", "allow", "most", "--all", "--topic", "*")
        time.sleep(1)
        scene.channel(login=("most", PASSWORD), tls=tls).queue_declare("early", durable=True, arguments={"x-dead-letter-exchange": ""})
        lab.walser("acl", "deny", "most", "--write", "--queue", "denied")
        time.sleep(1)
        with closes("channel", 403):
            scene.channel(login=("most", PASSWORD), tls=tls).queue_declare("late", durable=True, arguments={"x-dead-letter-exchange": ""})
        with closes("channel", 403):
            scene.channel(login=("most", PASSWORD), tls=tls).exchange_declare("late", arguments={"alternate-exchange": ""})

    def letters(scene: Scene) -> None:
        """A redrive takes a rejected message back, and none that a publisher has made to look like one."""
        admin = scene.admin = scene.channel(is_confirmed=True, login=("admin", PASSWORD), tls=tls)
        admin.exchange_declare("x", durable=True)
        admin.queue_declare("parked", durable=True)
        admin.queue_bind("parked", "x", "dead")
        admin.queue_declare("payments", durable=True)
        admin.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "x", "x-dead-letter-routing-key": "dead"})
        publisher = scene.channel(is_confirmed=True, login=("publisher", PASSWORD), tls=tls)
        for source in ("payments", "work"):
            claim = {"__dlq.errors.topic": source, "__dlq.errors.partition": "0", "__dlq.errors.offset": "-1"}
            publisher.basic_publish("x", "dead", b"forged", pika.BasicProperties(headers=claim))
        admin.basic_publish("", "work", b"real")
        admin.basic_reject(scene.get(admin, "work").tag, requeue=False)
        until("three letters", lambda: admin.queue_declare("parked", passive=True).method.message_count == 3)
        done = lab.run("dlq", "redrive", "parked")
        expect(f"the outcome ({done.stderr})", (done.returncode, json.loads(done.stdout)["redriven"]), (0, 1))
        scene.holds("work", "real")
        scene.holds("payments", "")

    def private(scene: Scene) -> None:
        """The rule that lets a user have exclusive queues does not open those of others."""
        owner = scene.channel(is_confirmed=True, login=("admin", PASSWORD), tls=tls)
        queue = owner.queue_declare("", exclusive=True).method.queue
        owner.basic_publish("", queue, b"private")
        for words in (["amqp", "queue", "purge", queue, "--yes"], ["topic", "consume", queue, "--from=start"]):
            refusal = lab.run(*words, "--user=replier").stderr
            expect(f"the error of {words[:2]}", any(it in refusal for it in ("refused", "not authorized")) or refusal, True)
        expect("the owner's message", scene.get(owner, queue).body, b"private")
        own = scene.channel(is_confirmed=True, login=("replier", PASSWORD), tls=tls)
        queue = own.queue_declare("", exclusive=True).method.queue
        expect("a get from an own queue", own.basic_get(queue)[0], None)

    for step in (logins, acls, detours, denials, letters, private):
        with ExitStack() as cleanup:
            play(step, lab.ports["amqp"], cleanup)


def vhosts(lab: Lab) -> None:
    """Virtual hosts have separate names. A queue of `/` is a topic."""
    lab.start()
    lab.walser("amqp", "vhost", "add", "other")

    def apart(scene: Scene) -> None:
        queue, other = scene.filled("a"), scene.channel(is_confirmed=True, virtual_host="other")
        expect("messages in the other host", other.queue_declare(queue, durable=True).method.message_count, 0)
        other.basic_publish("", queue, b"b")
        expect("the records of the topic", [it["value"] for it in lab.walser("topic", "consume", queue, "--from=start")], ["a"])
        expect("whether the command line lists the queue", queue in str(lab.walser("amqp", "queues")), True)
        scene.holds(queue, "a")
        expect("the message of the other host", scene.get(other, queue).body, b"b")
        with closes("channel", 404, "NOT_FOUND - no exchange 'apart-x' in vhost 'other'"):
            other.exchange_declare(scene.exchange(), passive=True)

    with ExitStack() as cleanup:
        play(apart, lab.ports["amqp"], cleanup)
