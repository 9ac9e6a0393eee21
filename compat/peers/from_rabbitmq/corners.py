"""Features in combination: imports beside existing users, policies beside other protocols, and copies for many queues."""

import base64
import hashlib
import time
from urllib.parse import quote

from paho.mqtt import client as paho
from pika.exceptions import ConnectionClosedByBroker

from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until
from peers.from_rabbitmq.servers import Lab, depth, drain, send, settles, take

EVERYTHING = {"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}


def hashed(password: str) -> str:
    """As RabbitMQ stores a password."""
    return base64.b64encode(b"salt" + hashlib.sha256(b"salt" + password.encode()).digest()).decode()


def taken_names(lab: Lab) -> None:
    """An import gives nothing to another user of the same name, and takes away what the file no longer has."""
    def status(user: str, password: str = PASSWORD) -> int:
        return server.ask("GET users", login=(user, password)).status

    def users(**tags: str) -> str:
        return lab.save({"users": [{"name": name, "password_hash": hashed(PASSWORD), "tags": it} for name, it in tags.items()]})

    server = lab.open(is_secured=True)
    lab.walser("user", "create", "carl", "--password-stdin", stdin="another-password")
    notes = lab.walser("amqp", "import", users(carl="administrator", bob="administrator"))["notes"]
    expect("the note on carl", any("carl is left out" in it for it in notes), True)
    settles("the administrators", lambda: [status("bob"), status("carl", "another-password")], [200, 401])
    salt = b"twelve bytes"
    device = "$6$" + "$".join(base64.b64encode(it).decode() for it in (salt, hashlib.sha512(b"device" + salt).digest()))
    (lab.work / "passwd").write_text(f"bob:{device}\n")
    (lab.work / "mosquitto.conf").write_text("password_file passwd\n")
    lab.walser("mqtt", "import", str(lab.work / "mosquitto.conf"))
    expect("a device of the same name", [status("bob"), status("bob", "device")], [200, 401])
    expect("an empty hash", server.ask("PUT users/bob", {"password_hash": "", "tags": ""}).status, 400)
    lab.walser("amqp", "import", users(bob=""))
    settles("a tag that is taken away", lambda: status("bob"), 401)


def scopes(lab: Lab) -> None:
    """A policymaker reaches no Kafka topic, and an import into one virtual host leaves the others alone."""
    server = lab.open(is_secured=True)
    lab.walser("topic", "create", "payments")
    lab.walser("amqp", "queue", "declare", "payments")
    lab.walser("amqp", "import", lab.save({
        "vhosts": [{"name": "staging", "default_queue_type": "quorum"}],
        "users": [{"name": "maker", "password": PASSWORD, "tags": "policymaker"}],
        "permissions": [EVERYTHING | {"user": "maker", "read": r"^[\w.-]{1,64}$"}],
        "queues": [{"vhost": "staging", "name": "bare"}]}))
    time.sleep(1)
    expect("the type of an imported queue", server.api("GET queues/staging/bare")["type"], "quorum")
    for keys, status in (({"alternate-exchange": ""}, 401), ({"dead-letter-exchange": "", "dead-letter-routing-key": "payments"}, 401),
                         ({"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}, 201)):
        policy = {"pattern": "^mine", "definition": keys}
        expect(f"the policy {keys}", server.ask("PUT policies/%2F/mine", policy, ("maker", PASSWORD)).status, status)
    server.api("POST definitions/staging", {"users": [{"name": "intruder", "password": PASSWORD}],
                                           "policies": [{"vhost": "/", "name": "short", "pattern": "", "definition": {"max-length": 1}}]})
    expect("the policies", [(it["vhost"], it["name"]) for it in server.api("GET policies")], [("/", "mine"), ("staging", "short")])
    expect("the file's user", server.ask("GET users/intruder").status, 404)
    expect("a test of the pattern", [lab.run("acl", "test", "maker", "read", it).returncode for it in ("amqp:/orders", "amqp:staging/bare")], [0, 4])
    lab.walser("acl", "allow", "maker", "--read", "--topic=amqp:staging/.{1,9}.*")
    lab.walser("acl", "remove", "maker", "--vhost=/")
    expect("its other rules", sorted(it["name"] for it in lab.walser("acl", "list", "maker")), ["@management", "amqp:staging/.{1,9}.*"])
    notes = lab.walser("amqp", "import", "--dry-run", lab.save({
        "queues": [{"name": "payments"}], "policies": [{"name": "mine", "pattern": "", "definition": {"max-length": 1}}]}))["notes"]
    expect("the notes", [it.split(",")[0] for it in notes],
           ["the queue payments reads a topic of another protocol", "the policy mine replaces another of that name"])


def waiting_letters(lab: Lab) -> None:
    """A letter that waits when its policy is deleted goes back into its queue."""
    channel = lab.open().channel()
    channel.queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum"})
    command = ("amqp", "policy", "set", "letters", "^jobs$", "dead-letter-exchange=amq.fanout", "dead-letter-strategy=at-least-once")
    expect("the warning", "applies to no classic queue" in lab.run(*command).stderr, True)
    send(channel, "", "jobs", "job")
    channel.basic_reject(take(channel, "jobs", auto_ack=False)[0].delivery_tag, requeue=False)
    time.sleep(1)
    lab.walser("amqp", "policy", "delete", "--yes", "letters")
    settles("the queue", lambda: depth(channel, "jobs"), 1)
    expect("its message", drain(channel, "jobs"), ["job"])


def many_copies(lab: Lab) -> None:
    """An MQTT message reaches many queues, unless its copies are too large together. A will that could not be sent is refused."""
    channel = lab.open().channel()
    lab.walser("config", "set", "mqtt.amq.topic.filters=plant/#")
    queues = [f"copy-{it}" for it in range(20)]
    for queue in queues:
        channel.queue_declare(queue, durable=True)
        channel.queue_bind(queue, "amq.topic", "plant.*")
    steps = lab.walser("route", "--protocol=mqtt", "plant/1")["items"]
    expect("the queues on the route", sum(it["kind"] == "queue" for it in steps), len(queues))
    codes: list[int] = []
    for name, will in (("heir", "$delayed/2/plant/1"), ("sensor", "plant/gone")):
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5, reconnect_on_failure=False)
        client.on_connect = lambda _client, _data, _flags, code, _properties: codes.append(code.value)
        client.on_publish = lambda _client, _data, _id, code, _properties: codes.append(code.value)
        client.will_set(will)
        client.connect("127.0.0.1", lab.ports["mqtt"][0])
        client.loop_start()
        lab.cleanup.callback(client.loop_stop)
        until("the CONNACK", lambda: codes)
        expect(f"whether the will {will} is taken", codes.pop() == 0, name == "sensor")
    for payload in ("x" * 900_000, "small"):
        client.publish("plant/1", payload, 1)
    settles("the answers", lambda: codes, [0x97, 0])
    expect("the copies", [drain(channel, it) for it in queues], [["small"]] * len(queues))
    client.disconnect()


def limited_keys(lab: Lab) -> None:
    """Neither MQTT, a policy nor the deletion of the user gives a way round a topic permission."""
    server = lab.open(is_secured=True)
    login = ("ann", PASSWORD)
    user = {"password": PASSWORD, "tags": "policymaker"}
    lab.walser("amqp", "import", lab.save({
        "users": [user | {"name": "ann"}],
        "permissions": [EVERYTHING | {"user": "ann"}],
        "exchanges": [{"vhost": "/", "name": "closed", "type": "topic", "durable": True}],
        "topic_permissions": [{"user": "ann", "vhost": "/", "exchange": "amq.topic", "write": "^plant\\.own", "read": ".*"},
                              {"user": "ann", "vhost": "/", "exchange": "closed", "write": "^$", "read": ".*"}]}))

    # A queue's argument can name the default exchange, where the key names a queue.
    redirection = {"pattern": ".*", "definition": {"dead-letter-routing-key": "plant.own"}}
    lab.walser("topic", "create", "plant.own")
    server.api("DELETE topic-permissions/%2F/ann/closed")
    time.sleep(1)
    expect("a policy whose key names a Kafka topic", server.ask("PUT policies/%2F/keys", redirection, login).status, 401)
    server.api("PUT topic-permissions/%2F/ann", {"exchange": "closed", "write": "^$", "read": ".*"})

    lab.walser("config", "set", "mqtt.amq.topic.filters=plant/#")
    lab.walser("acl", "allow", "ann", "--read", "--write", "--topic=*", "--group=*")
    channel = server.channel()
    channel.queue_declare("all", durable=True)
    channel.queue_bind("all", "amq.topic", "#")
    time.sleep(1)

    device = paho.Client(paho.CallbackAPIVersion.VERSION2, "sensor")
    device.tls_set_context(server.tls)
    device.username_pw_set(*login)
    device.connect("127.0.0.1", lab.ports["mqtt"][0])
    device.loop_start()
    lab.cleanup.callback(device.loop_stop)
    for name in ("plant/other", "plant/own"):
        device.publish(name, name, 1).wait_for_publish(PATIENCE_SECONDS)
    expect("the first copy of an MQTT message", take(channel, "all")[2], "plant/own")
    device.disconnect()

    # The arguments of a queue can name another exchange than the policy.
    for exchange in ({}, {"dead-letter-exchange": "amq.fanout"}):
        policy = {"pattern": "^none$", "definition": exchange | {"dead-letter-routing-key": "plant.other"}}
        expect(f"a policy with a denied key and {exchange}", server.ask("PUT policies/%2F/keys", policy, login).status, 401)
    expect("publishing where no key is allowed", server.attempt(lambda it: send(it, "closed", "", "forged"), login), "403")
    expect("the denials of the import", [it["name"] for it in lab.walser("acl", "list", "ann") if "closed" in it["name"]] != [], True)

    # A new user of this name gets neither the ACL on all topics nor its restrictions.
    server.api("DELETE users/ann")
    server.api("PUT users/ann", user)
    expect("the topic permissions of the new user", server.ask("GET topic-permissions/%2F/ann").status, 404)
    expect("the ACLs of the new user", [it for it in lab.walser("acl", "list", "ann") if it["kind"] == "topic"], [])


def operator_closes(lab: Lab) -> None:
    """A client learns that an operator has closed its connection. The end of its exclusive queue is no reason for a warning."""
    server = lab.open()
    channel = server.channel()
    send(channel, "", channel.queue_declare("", exclusive=True).method.queue, "news")
    [connection] = until("the connection", lambda: server.api("GET connections"))

    server.api(f"DELETE connections/{quote(connection['name'], safe='')}")

    try:
        channel.connection.sleep(PATIENCE_SECONDS)
        code = None
    except ConnectionClosedByBroker as error:
        code = error.reply_code
    expect("the code of the close", code, 320)
    settles("the reasons of the drops", lambda: [it["reason"] for it in lab.walser("message", "drops")["items"]], ["queue_ended"])
