"""Signed requests and ACLs."""

from typing import Any

import grpc

from clients.rocketmq.lab import Lab, expect, now_ms, until
from clients.rocketmq.matrix import App
from clients.rocketmq.stub import COMMIT, OK, TRANSACTION, Stub, bodies, ms
from harness.lab import PASSWORD

BAD_REQUEST, UNAUTHORIZED, FORBIDDEN = 40000, 40100, 40300
OF_GROUPS = ("QueryAssignment", "ReceiveMessage", "AckMessage", "ChangeInvisibleDuration", "PullMessage",
             "ForwardMessageToDeadLetterQueue", "UpdateOffset", "GetOffset", "SyncLiteSubscription")
OF_PRODUCERS = ("EndTransaction", "RecallMessage")


def start(lab: Lab) -> None:
    """Starts nodes with TLS and a login, as `--secure` does, and creates the topic `guarded`. A second listener stays."""
    lab.start_secured(has_second_listener=True)
    lab.walser("topic", "create", "guarded")


def user(lab: Lab, name: str, *rules: str) -> Stub:
    """A new user of the topic `guarded`, once every node knows it."""
    for rule in rules:
        lab.walser("acl", "allow", name, *rule.split())
    lab.walser("user", "create", name, "--password-stdin", stdin=PASSWORD)
    key = until("the key", lambda: lab.walser("user", "key", name, "--password-stdin", stdin=PASSWORD))
    stubs = [Stub(address, "guarded") for address in lab.addresses]
    for stub in stubs:
        stub.keys = (name, key[0]["key"])
    until("the login", lambda: all(it.call("Heartbeat", None).status.code == OK for it in stubs))
    return stubs[-1]


def signed(lab: Lab, client: str) -> None:
    """The broker accepts the signatures of a client."""
    app = App(lab, client, "guarded", user(lab, "app", "--read --write --topic guarded --group guarded").keys)
    app.do("simple guarded guarded", "normal signed")
    app.got("guarded", ["signed"])
    app.process.kill()


def owners(lab: Lab) -> None:
    """Only the sender of a hidden message is asked about it, and can end it."""
    lab.walser("topic", "alter", "guarded", "--config", "delivery.delay=true")
    sender, other = (user(lab, name, "--write --topic guarded") for name in ("sender", "other"))
    checks = other.checks()
    half, later = sender.send("half", message_type=TRANSACTION), sender.send("later", delivery_timestamp=ms(now_ms() + 10**6))
    other.send("own", message_type=TRANSACTION)
    expect("what another user is shown", {asked(checks) for _ in range(4)}, {b"own"})
    expect("what the sender is shown", asked(sender.checks()), b"half")
    other.end(half, COMMIT, BAD_REQUEST)
    recalled = other.call("RecallMessage", None, recall_handle=later.recall_handle)
    expect("another user recalls", recalled.status.code == OK, False)
    sender.end(half, COMMIT)
    sender.call("RecallMessage", recall_handle=later.recall_handle)


def asked(checks: Any) -> bytes:
    """The body of the next message that a producer is asked about."""
    return bytes(next(checks).recover_orphaned_transaction_command.message.body)


def is_shut_out(client: Stub) -> bool:
    """Whether its login is refused. The deletion of its user also closes its connection, which can hit this call."""
    try:
        return bool(client.call("Heartbeat", None).status.code == UNAUTHORIZED)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.UNAVAILABLE:
            raise
        return False


def rights(lab: Lab) -> None:
    """Every call needs a valid signature, and the rights on its topic and its group."""
    writer = user(lab, "writer", "--write --topic guarded*")
    reader = user(lab, "reader", "--read --topic guarded --group guarded")
    for _ in range(9):
        writer.send("allowed")
    writer.send("needs AlterConfigs", FORBIDDEN, message_type=TRANSACTION)
    writer.call("QueryRoute", FORBIDDEN, topic={"name": "guarded-new"})
    reader.send("denied", FORBIDDEN)
    expect("messages", bodies(reader.take(9) + reader.poll()), ["allowed"] * 9)
    for method in OF_PRODUCERS:
        reader.call(method, FORBIDDEN)
    for method in OF_GROUPS:
        reader.call(method, FORBIDDEN, group={"name": "other"})
    for reader.topic in ({"name": "%DLQ%guarded"}, {"name": "guarded", "resource_namespace": "other"}):
        for method in (*OF_GROUPS, "QueryRoute", "QueryOffset"):
            reader.call(method, FORBIDDEN)
    valid, reader.keys = reader.keys, ("", "")
    for method in (*OF_GROUPS, *OF_PRODUCERS, "SendMessage", "QueryRoute", "QueryOffset", "NotifyClientTermination"):
        reader.call(method, UNAUTHORIZED)
    for reader.keys in (("reader", writer.keys[1]), ("nobody", valid[1])):
        reader.call("Heartbeat", UNAUTHORIZED)
    reader.keys, reader.date = valid, "20200101T000000Z"
    reader.call("Heartbeat", UNAUTHORIZED)
    lab.walser("quota", "set", "writer", "--produce", "1KB/s")
    large = {"topic": writer.topic, "body": bytes(500_000), "system_properties": {"message_id": "large"}}
    until("the quota", lambda: writer.call("SendMessage", None, messages=[large]).status.code == 42900)
    lab.walser("user", "delete", "--yes", "writer")
    until("the end of the login", lambda: is_shut_out(writer))
    heir = user(lab, "heir", "--read --topic guarded --group guarded")
    lab.walser("user", "delete", "--yes", "reader")
    until("the messages that a deleted user has leased for an hour", lambda: "allowed" in bodies(heir.poll()))
