"""What holds for all channels: their independence, the end of retries, and resending."""

import threading
import time

from clients.notify.api import Json
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, User, pick, request, scenario
from clients.notify.servers.outside import RETRIES
from clients.notify.servers.script import Reply
from harness.lab import expect, until

PATIENT = "hook-patient"


def retrying(user: User, **options: int) -> Json:
    """Sends a message whose webhook keeps failing, and waits for its first failure."""
    user.scene.outside.hooks.script.plan(user.id, *[Reply(500)] * 20)
    message = user.send("Algebra", REMINDER, "", channels=[PATIENT], **options)
    until("a failed attempt", lambda: user.delivery(message, PATIENT)["log"])
    return message


def expect_silence(user: User) -> None:
    """No attempt may follow, apart from one that has begun."""
    time.sleep(0.5)
    count = len(user.scene.outside.hooks.about(user.id))
    time.sleep(2.5)
    expect("the requests", len(user.scene.outside.hooks.about(user.id)), count)


@scenario
def hanging_channel(scene: Scene) -> None:
    """While one channel hangs at its limit of attempts, the inbox and the other channels get every message."""
    scene.template(**LONG_TERM)
    stuck, free, hooks, release = scene.user("stuck", 1), scene.user("free", 1), scene.outside.hooks, threading.Event()
    scene.cleanup.callback(release.set)
    hooks.script.plan(stuck.id, *[Reply(before=release.wait)] * 30)
    stuck.set_email()
    messages = [stuck.send(channels=["hook-hanging", "mail", "wechat"]) for _ in range(30)]
    for message in messages:
        for channel in ("mail", "wechat"):
            stuck.delivered(message, channel)
    free.delivered(free.send(channels=["hook"]), "hook")
    expect("the notices and the hanging requests", [len(stuck.inbox()), len(hooks.about(stuck.id))], [30, 2])
    release.set()
    for message in messages:
        stuck.delivered(message, "hook-hanging")
    expect("the requests", len(hooks.about(stuck.id)), 30)


@scenario
def unsent_messages(scene: Scene) -> None:
    """A channel gets nothing of a waiting or cancelled message. An unknown channel and a fifth one are refused."""
    scene.template(channels=["hook"])
    user = scene.user(credits=1)
    for channels in (["unknown"], ["hook", "hook-rotating", "hook-hasty", "mail", "wechat"]):
        scene.app.refuses("400", "POST messages", request(user=user.id, channels=channels))
    message = user.send(**LATER)
    expect("the delivery", pick(user.delivery(message, "hook"), "state", "attempts"), ["pending", 0])
    scene.app(f"DELETE {user.route(message)}")
    scene.app.refuses("409", f"POST {user.route(message)}/resend", {"channel": "hook"})
    user.delivered(user.send("sent"), "hook")
    expect("the webhooks", [it.json["data"]["data"] for it in scene.outside.hooks.about(user.id)], [{"thing1": "sent"}])


@scenario
def withdrawal_ends_retries(scene: Scene) -> None:
    """After a withdrawal the channel stops, and a resend is refused."""
    scene.template()
    user = scene.user(credits=1)
    message = retrying(user)
    expect("the messages with retries", [it["id"] for it in scene.app.pages("messages?state=retrying")], [message["id"]])
    user.me(f"DELETE consents/{REMINDER}")
    user.delivered(message, PATIENT, "cancelled")
    expect_silence(user)
    scene.app.refuses("409", f"POST {user.route(message)}/resend", {"channel": PATIENT})


@scenario
def erasure_ends_retries(scene: Scene) -> None:
    """After the erasure of a user or the deletion of a template the channel stops."""
    scene.template()
    for name in ("erased", "other"):
        user = scene.user(name, credits=1)
        retrying(user)
        scene.app(f"DELETE {user.path}" if name == "erased" else f"DELETE templates/{REMINDER}")
        expect_silence(user)


@scenario
def expiry_ends_retries(scene: Scene) -> None:
    """A channel gives up when the message expires. The notice stays in the inbox."""
    scene.template()
    user = scene.user(credits=1)
    user.delivered(retrying(user, expires_in_ms=3000), PATIENT, "expired")
    expect_silence(user)
    expect("the notices and the credits", [len(user.inbox()), user.credits()], [1, 0])


@scenario
def resend(scene: Scene) -> None:
    """A failed delivery is listed and can be sent again, with the same id and without a credit, until the user withdraws."""
    scene.template(channels=["hook"])
    user, hooks = scene.user(credits=2), scene.outside.hooks
    hooks.script.plan(user.id, *[Reply(500)] * 2 * (len(RETRIES) + 1))
    message, second = user.send(), user.send()
    for it in (message, second):
        expect("the attempts", user.delivered(it, "hook", "failed")["attempts"], len(RETRIES) + 1)
    expect("the failed messages", {it["id"] for it in scene.app.pages("messages?state=failed")}, {message["id"], second["id"]})
    expect("the summary", pick(scene.summary() or {}, "open_deliveries", "failed_deliveries"), [0, 2])
    hooks.script.plan(user.id, Reply(500))
    scene.lab.walser("notify", "resend", scene.name, user.id, message["id"], "hook")
    user.delivered(message, "hook")
    expect("the id and the notices",
           [hooks.about(user.id)[-1].headers["webhook-id"], len(user.inbox())], [f"msg_{message['id']}", 2])
    scene.app.refuses("409 conflict", f"POST {user.route(message)}/resend", {"channel": "hook"})
    user.me(f"DELETE consents/{REMINDER}")
    scene.app.refuses("409 no_consent", f"POST {user.route(second)}/resend", {"channel": "hook"})
