"""The ACLs that each request of JetStream needs, on secured nodes."""

import asyncio
import json

from nats.aio.client import Client as Connection

from clients.jetstream.scene import Scene
from harness.lab import PASSWORD, PATIENCE_SECONDS, SPREAD_SECONDS, expect

# The options of `walser acl allow` for each user. `@` stands for the stream's name.
USERS = {
    "nobody": [],
    "topic-creator": ["--action=create --topic=@"],
    "subject-user": ["--read --write --subject=@.>"],
    "creator": ["--action=create --topic=@", "--read --write --subject=@.>"],
    "topic-reader": ["--read --topic=@"],
    "worker": ["--read --topic=@ --group=durable"],
    "a-writer": ["--write --subject=@.a"],
    "half-user": ["--read --write --topic=@"],
    "pusher": ["--read --topic=@ --group=pushed", "--write --subject=out"],
    "deleter": ["--action=delete --topic=@"],
    "half-creator": ["--action=create --topic=@", "--read --write --subject=@.>"],
    "updater": ["--action=alter-configs --topic=@", "--read --write --subject=@.>"],
}


async def is_allowed(scene: Scene, connection: Connection, subject: str, request: object, headers: dict[str, str] | None) -> bool:
    """Whether a request succeeds. A refusal is an error in the answer, or a permissions violation; silence fails the check."""
    scene.errors.clear()
    call = asyncio.create_task(connection.request(subject, json.dumps(request).encode(), PATIENCE_SECONDS, headers=headers))
    while not call.done():
        if any("permissions violation" in str(error).lower() for error in scene.errors):
            call.cancel()
            return False
        await asyncio.sleep(0.01)
    return "error" not in json.loads(call.result().data)


async def acls(scene: Scene) -> None:
    """Each request is refused to users who lack one of its permissions, and served to a user who has only those."""
    name = scene.name
    for user, rules in USERS.items():
        scene.lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
        for rule in rules:
            scene.lab.walser("acl", "allow", user, *rule.replace("@", name).split())
    scene.lab.walser("acl", "deny", "half-creator", "--read", f"--subject={name}.secret")
    scene.lab.walser("acl", "deny", "half-user", "--read", "--write", f"--subject={name}.secret")
    await asyncio.sleep(SPREAD_SECONDS)
    connections = {user: await scene.connect(user) for user in USERS}

    async def check(subject: str, request: object, refused: str, allowed: str, headers: dict[str, str] | None = None) -> None:
        # The refused users come first, so that no request fails only because it has been done already.
        for user in [*refused.split(), *allowed.split()]:
            found = await is_allowed(scene, connections[user], subject, request, headers)
            expect(f"whether {user} may request {subject} with {request}", found, user in allowed.split())

    config = {"name": name, "subjects": [f"{name}.>"], "allow_rollup_hdrs": True}
    await check(f"$JS.API.STREAM.CREATE.{name}", config, refused="nobody topic-creator subject-user half-creator", allowed="creator")
    await check(f"{name}.a", "one", refused="nobody topic-reader", allowed="subject-user")
    await scene.publish("bc")
    await check(f"{name}.a", "only", refused="subject-user", allowed="", headers={"Nats-Rollup": "all"})
    probe = {"Nats-Expected-Last-Subject-Sequence": "0", "Nats-Expected-Last-Subject-Sequence-Subject": f"{name}.none"}
    await check(f"{name}.a", "probe", refused="a-writer", allowed="", headers=probe)
    expect("the messages after a refused publish", await scene.stored(), [1, 2, 3])

    await check(f"$JS.API.STREAM.MSG.GET.{name}", {"seq": 1}, refused="nobody deleter", allowed="topic-reader subject-user half-user")
    for action in ("read", "write"):
        verdict = await asyncio.to_thread(scene.lab.run, "acl", "test", "half-user", action, name)
        expect(f"whether a denied subject closes the topic for {action}: {verdict.stdout}", f"{name}.secret" in verdict.stdout, True)
    ephemeral = {"stream_name": name, "config": {"ack_policy": "none"}}
    await check(f"$JS.API.CONSUMER.CREATE.{name}", ephemeral, refused="nobody deleter half-creator", allowed="topic-reader subject-user")
    private = {"stream_name": name, "config": {"ack_policy": "none", "inactive_threshold": 600 * 10**9}}
    await check(f"$JS.API.CONSUMER.CREATE.{name}.private", private, refused="", allowed="topic-reader")
    await check(f"$JS.API.CONSUMER.DELETE.{name}.private", {}, refused="subject-user worker", allowed="topic-reader")
    durable = {"stream_name": name, "config": {"durable_name": "durable", "ack_policy": "explicit"}}
    await check(f"$JS.API.CONSUMER.CREATE.{name}.durable", durable, refused="nobody topic-reader", allowed="worker")

    # Neither a pull nor an acknowledgement of another user may touch the worker's consumer.
    pull = f"$JS.API.CONSUMER.MSG.NEXT.{name}.durable"
    for user in ("nobody", "topic-reader"):
        inbox = await connections[user].subscribe(connections[user].new_inbox())
        await connections[user].publish(pull, b"1", reply=inbox.subject)
    await asyncio.sleep(SPREAD_SECONDS)
    inbox = await connections["worker"].subscribe(connections["worker"].new_inbox())
    await connections["worker"].publish(pull, b"1", reply=inbox.subject)
    message = await inbox.next_msg(PATIENCE_SECONDS)
    expect("the worker's first message", message.metadata.sequence.stream, 1)
    await connections["nobody"].publish(message.reply, b"+ACK")
    await asyncio.sleep(SPREAD_SECONDS)
    expect("pending after another user's acknowledgement", (await scene.js.consumer_info(name, "durable")).num_ack_pending, 1)
    await message.ack_sync(PATIENCE_SECONDS)
    expect("pending after the worker's", (await scene.js.consumer_info(name, "durable")).num_ack_pending, 0)

    pushed = {"stream_name": name, "config": {"durable_name": "pushed", "deliver_subject": "out"}}
    await check(f"$JS.API.CONSUMER.CREATE.{name}.pushed", pushed, refused="worker", allowed="pusher")
    scene.lab.walser("acl", "deny", "pusher", "--write", "--subject=out")
    await asyncio.sleep(SPREAD_SECONDS)
    out = await scene.connection.subscribe("out")
    await asyncio.sleep(SPREAD_SECONDS)
    expect("the pushes of a user who may no longer write", out.pending_msgs, 0)
    await scene.api(f"CONSUMER.CREATE.{name}.pushed", pushed)
    expect("the first push after another user has adopted the consumer", (await out.next_msg(PATIENCE_SECONDS)).subject, f"{name}.a")

    await check(f"$JS.API.STREAM.UPDATE.{name}", config | {"max_msgs": 9}, refused="nobody subject-user deleter", allowed="updater")
    await check(f"$JS.API.STREAM.MSG.DELETE.{name}", {"seq": 2, "no_erase": True}, refused="nobody worker updater", allowed="deleter")
    await check(f"$JS.API.STREAM.PURGE.{name}", {}, refused="nobody worker updater", allowed="")
    expect("the messages after a refused purge", await scene.stored(), [1, 3])
    await check(f"$JS.API.STREAM.PURGE.{name}", {}, refused="", allowed="deleter")
