"""What operators do to the nodes and to `__notify`. Each scenario has nodes of its own."""

import signal
import threading
import time
from contextlib import suppress

from clients.notify.api import now_ms, sleep_until
from clients.notify.kills.leaders import leader_of, revive
from clients.notify.scene import LONG_TERM, Scene, scenario, side_by_side
from clients.notify.servers.script import Reply
from harness.lab import PATIENCE_SECONDS, expect, until

# Longer than a ledger waits for its replicas.
FREEZE_SECONDS = 12


@scenario
def erased_from_disk(scene: Scene) -> None:
    """After the compaction, no file of any node has an erased user's address or values."""
    def files_with_secrets() -> list[str]:
        found = []
        for path in (it for node in scene.lab.nodes for it in node.data.rglob("*")):
            with suppress(OSError):
                content = path.read_bytes()
                found += [path.name] * (user.email.encode() in content or b"secret course" in content)
        return found

    scene.lab.start({"log.cleaner.backoff.ms": "200", "log.retention.check.interval.ms": "200", "log.segment.delete.delay.ms": "0"})
    scene.template()
    user = scene.user(credits=1)
    user.set_email()
    user.ended(user.send("secret course"))
    expect("whether the search finds them", bool(files_with_secrets()), True)
    scene.app(f"DELETE {user.path}")
    scene.lab.walser("topic", "alter", "__notify", "--config=max.compaction.lag.ms=500")
    until("the end of all copies", lambda: not files_with_secrets(), 240)


@scenario
def topic_by_hand(scene: Scene) -> None:
    """The topic gets its settings whoever creates it, and keeps them. It takes the batch of a user's large messages."""
    scene.lab.start()
    scene.lab.walser("topic", "create", "__notify", "--config=max.message.bytes=100")
    for setting in ("cleanup.policy=delete", "max.message.bytes=100", "unclean.leader.election.enable=true", "journal.enable=true"):
        done = scene.lab.run("topic", "alter", "__notify", f"--config={setting}")
        refusal = f"The {setting.partition('=')[0]} of this topic cannot be changed: it holds consents and notices"
        expect(f"whether {done.stderr!r} refuses {setting}", done.returncode != 0 and refusal in done.stderr, True)
    scene.template(fields=[{"name": it, "type": "text", "max_length": 2000} for it in "ab"], **LONG_TERM)
    user, due = scene.user(credits=1), now_ms() + 8000
    messages = side_by_side(lambda _: user.send(data={"a": "a" * 2000, "b": "b" * 2000}, at=due), range(300))
    user.ended(messages[-1])
    expect("whether a page of the inbox is cut", len(user.me("GET inbox?limit=1000")["items"]) < 100, True)
    expect("the notices on all pages", len(user.inbox(1000)), 300)


@scenario
def stop_in_attempt(scene: Scene) -> None:
    """A node that gets SIGTERM waits for the answer to its attempt."""
    def answer_slowly() -> None:
        has_begun.set()
        time.sleep(1)

    scene.lab.start(scene.outside.settings({"wechat": scene.outside.wechat_channel("shared")}))
    scene.template(channels=["wechat"])
    user, has_begun = scene.user(credits=1), threading.Event()
    leader = leader_of(user)
    scene.outside.wechat.script.plan(user.id, Reply(before=answer_slowly))
    message = user.send()
    expect("whether the attempt began", has_begun.wait(PATIENCE_SECONDS), True)
    leader.stop()
    revive(scene.lab)
    user.delivered(message, "wechat")
    expect("the calls", len(scene.outside.wechat.about(user.id)), 1)


@scenario
def frozen_followers(scene: Scene) -> None:
    """An attempt whose record waits too long for the replicas is made later. It does not become unknown."""
    def freeze() -> None:
        for node in followers:
            node.process.send_signal(signal.SIGSTOP)

    scene.lab.start(scene.outside.settings({"wechat": scene.outside.wechat_channel("shared")}))
    scene.template(channels=["wechat"])
    user = scene.user(credits=1)
    leader, due = leader_of(user), now_ms() + 2000
    followers = [it for it in scene.lab.nodes if it is not leader]
    message = user.send(at=due)
    sleep_until(due - 300)
    freeze()
    time.sleep(FREEZE_SECONDS if followers else 0)
    for node in followers:
        node.process.send_signal(signal.SIGCONT)
    until("the delivery", lambda: user.delivery(message, "wechat")["state"] == "delivered")
    expect("the calls", len(scene.outside.wechat.about(user.id)), 1)


@scenario
def missing_channel(scene: Scene) -> None:
    """Nodes without a template's channel take its messages, count their deliveries, and make them once they have it."""
    def restart(settings: dict[str, str]) -> None:
        for node in scene.lab.nodes:
            node.stop()
            node.settings |= settings
            node.start()
            scene.lab.brokers.settle()

    with_channel = scene.outside.settings({"hook": scene.outside.hook_channel()})
    scene.lab.start(with_channel)
    scene.template(channels=["hook"])
    user = scene.user(credits=1)
    restart({"notify.channels.file": ""})
    message = user.send()
    until("the metric", lambda: scene.lab.metric("walser_notify_stranded_deliveries") == 1)
    restart(with_channel)
    user.delivered(message, "hook")
    for node in scene.lab.nodes:
        node.stop()
    errors = [it for node in scene.lab.nodes for it in node.complaints()]
    expect(f"whether {errors} are about the channel", {"that this node lacks" in it for it in errors}, {True})
    for node in scene.lab.nodes:
        node.log.write_text("")
