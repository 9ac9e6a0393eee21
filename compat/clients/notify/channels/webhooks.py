"""Webhooks by the rules of Standard Webhooks."""

import time
from dataclasses import replace
from datetime import datetime

from clients.notify.scene import REMINDER, Scene, scenario
from clients.notify.servers.outside import RETRIES
from clients.notify.servers.receiver import NEXT_SECRET, OTHER_SECRET, SECRET, is_signed
from clients.notify.servers.script import Reply
from harness.lab import expect


@scenario
def signed_webhook(scene: Scene) -> None:
    """The package accepts a webhook, but not with another secret or body. The template's channels apply by default."""
    scene.template(channels=["hook"], text="{{thing1}} begins")
    user = scene.user(credits=2)
    user.ended(user.send("inbox only", channels=[]))
    text = '代数 "é" <b>\\'
    message = user.send(text, item="algebra", page="/algebra")
    expect("the attempts", user.delivered(message, "hook")["attempts"], 1)
    (hook,) = scene.outside.hooks.about(user.id)
    expect("the verdicts", [is_signed(hook), is_signed(hook, OTHER_SECRET), is_signed(replace(hook, body=hook.body + b" "))],
           [True, False, False])
    expect("the headers", [hook.headers["webhook-id"], hook.headers["content-type"]], [f"msg_{message['id']}", "application/json"])
    expect("the type", hook.json["type"], "notify.message")
    expect("the second", int(datetime.fromisoformat(hook.json["timestamp"]).timestamp()), user.inbox()[-1]["sent"] // 1000)
    expect("the data", hook.json["data"], {
        "id": message["id"], "app": scene.name, "user": user.id, "template": REMINDER, "version": 1, "item": "algebra",
        "title": f"Title of {REMINDER}", "text": f"{text} begins", "data": {"thing1": text}, "page": "/algebra"})


@scenario
def rotation(scene: Scene) -> None:
    """During a rotation, a receiver with either secret accepts the webhook."""
    scene.template()
    user = scene.user(credits=1)
    user.delivered(user.send(channels=["hook-rotating"]), "hook-rotating")
    (hook,) = scene.outside.hooks.about(user.id)
    expect("the verdicts", [is_signed(hook, it) for it in (SECRET, NEXT_SECRET, OTHER_SECRET)], [True, True, False])


@scenario
def webhook_retries(scene: Scene) -> None:
    """An error is retried after its pause, with the same id and body. Any 2xx ends the retries."""
    scene.template()
    user = scene.user(credits=1)
    scene.outside.hooks.script.plan(user.id, Reply(500), Reply(401), Reply(404), Reply(204))
    message = user.send(channels=["hook"])
    delivery = user.delivered(message, "hook")
    hooks = scene.outside.hooks.about(user.id)
    expect("the attempts, log lines and requests", [delivery["attempts"], len(delivery["log"]), len(hooks)], [4] * 3)
    expect("whether the log names the status", "500" in delivery["log"][0]["result"], True)
    expect("the requests",
           {(it.headers["webhook-id"], it.body, is_signed(it)) for it in hooks}, {(f"msg_{message['id']}", hooks[0].body, True)})
    expect("whether the attempts had pauses", hooks[-1].arrived - hooks[0].arrived > 0.4, True)
    expect("the notices", len(user.inbox()), 1)


@scenario
def lost_webhook_answer(scene: Scene) -> None:
    """After a broken connection the webhook comes again, with the same id."""
    scene.template()
    user = scene.user(credits=1)
    scene.outside.hooks.script.plan(user.id, *[Reply(is_lost=True)] * 2)
    message = user.send(channels=["hook"])
    user.delivered(message, "hook")
    expect("the ids", [it.headers["webhook-id"] for it in scene.outside.hooks.about(user.id)], [f"msg_{message['id']}"] * 3)


@scenario
def retry_after(scene: Scene) -> None:
    """`Retry-After` lengthens the pause. The next attempt has a new timestamp."""
    scene.template()
    user = scene.user(credits=1)
    scene.outside.hooks.script.plan(user.id, Reply(429, {"Retry-After": "2"}), Reply(503, {"Retry-After": "nonsense"}))
    user.delivered(user.send(channels=["hook"]), "hook")
    first, second, _ = scene.outside.hooks.about(user.id)
    expect("whether the pause had two seconds", second.arrived - first.arrived >= 1.99, True)
    expect("whether the timestamp is new", int(second.headers["webhook-timestamp"]) > int(first.headers["webhook-timestamp"]), True)


@scenario
def redirect(scene: Scene) -> None:
    """A redirect is a failure, and is not followed."""
    scene.template()
    user, hooks = scene.user(credits=1), scene.outside.hooks
    hooks.script.plan(user.id, *(Reply(it, {"Location": f"{hooks.url}/moved"}) for it in (301, 302, 307, 308)))
    expect("the attempts", user.delivered(user.send(channels=["hook"]), "hook", "failed")["attempts"], len(RETRIES) + 1)
    expect("the requests to the new place", [it for it in hooks.requests if it.path == "/moved"], [])


@scenario
def gone(scene: Scene) -> None:
    """410 ends a delivery at once."""
    scene.template()
    user = scene.user(credits=1)
    scene.outside.hooks.script.plan(user.id, Reply(410))
    user.delivered(user.send(channels=["hook-gone"]), "hook-gone", "failed")
    time.sleep(1)
    expect("the requests and the notices", [len(scene.outside.hooks.about(user.id)), len(user.inbox())], [1, 1])


@scenario
def webhook_timeout(scene: Scene) -> None:
    """An answer that takes longer than the channel's timeout is a failure, and is retried."""
    scene.template()
    user = scene.user(credits=1)
    scene.outside.hooks.script.plan(user.id, Reply(before=lambda: time.sleep(4)))
    expect("whether it was retried", user.delivered(user.send(channels=["hook-hasty"]), "hook-hasty")["attempts"] > 1, True)
    expect("the different ids", len({it.headers["webhook-id"] for it in scene.outside.hooks.about(user.id)}), 1)
