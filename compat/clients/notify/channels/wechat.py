"""WeChat's own call, against a mock."""

import itertools
import time

from clients.notify.api import now_ms, sleep_until
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, pick, scenario
from clients.notify.servers.script import Reply
from clients.notify.servers.wechat import SECRET
from harness.lab import PATIENCE_SECONDS, expect, until

DAY_MS = 86_400_000
CHINA_OFFSET_MS = 8 * 3_600_000


@scenario
def wechat_request(scene: Scene) -> None:
    """The call has WeChat's form. It names the openid, or else the user's id."""
    scene.template(channels=["wechat"])
    user, openid = scene.user(credits=2), f"o-{scene.name}"
    user.delivered(user.send("代数", page="pages/course?id=7"), "wechat")
    expect("the calls", [it.json for it in scene.outside.wechat.about(user.id)], [{
        "touser": user.id, "template_id": f"wx-{REMINDER}", "page": "pages/course?id=7", "data": {"thing1": {"value": "代数"}},
        "miniprogram_state": "trial", "lang": "en_US"}])
    scene.app(f"PUT {user.path}/contact", {"openid": openid})
    user.delivered(user.send(), "wechat")
    expect("the calls with the openid", len(scene.outside.wechat.about(openid)), 1)


@scenario
def access_tokens(scene: Scene) -> None:
    """A node reuses its token, and gets a new one when WeChat refuses it. No log has a token or the secret."""
    channel, wechat = "wechat-tokens", scene.outside.wechat
    scene.template(channels=[channel], **LONG_TERM)
    user = scene.user(credits=1)
    for turn in (1, 2):
        for _ in range(4):
            user.delivered(user.send(), channel)
        expect("the requests for a token, and the sends",
               [len(wechat.token_requests("tokens")), len(wechat.about(user.id))], [turn, 4 * turn])
        wechat.end_token("tokens")
    for errcode in (40014, 42001):
        wechat.script.plan(user.id, Reply(errcode=errcode))
        user.delivered(user.send(), channel)
    expect("the forced renewals", [it.json.get("force_refresh", False) for it in wechat.token_requests("tokens")], [False] * 4)
    wechat.script.plan(user.id, Reply(is_lost=True))
    user.delivered(user.send(), channel, "unknown")
    written = str(user.export()) + "".join(it.log.read_text() for it in scene.lab.nodes)
    expect("the secrets in the logs", [it for it in (SECRET, "_tokens") if it in written], [])


@scenario
def errcodes(scene: Scene) -> None:
    """A busy WeChat is asked again. Other errors are final, and the log has their code."""
    scene.template(channels=["wechat"], **LONG_TERM)
    user, wechat = scene.user(credits=1), scene.outside.wechat
    passing, final = (-1, 45011, 43108), (40003, 40037, 41030, 47003, 43107, 45168)
    for errcode in passing + final:
        wechat.script.plan(user.id, Reply(errcode=errcode))
        delivery = user.delivered(user.send(str(errcode)), "wechat", "delivered" if errcode in passing else "failed")
        expect(f"whether {delivery['log']} has {errcode}", str(errcode) in delivery["log"][0]["result"], True)
    expect("the calls", [int(it.json["data"]["thing1"]["value"]) for it in wechat.about(user.id)],
           [*(it for it in passing for _ in range(2)), *final])


@scenario
def daily_quota(scene: Scene) -> None:
    """After 45009 the next attempt is due at midnight in China, when WeChat's daily quota starts anew."""
    scene.template(channels=["wechat"])
    user, wechat = scene.user(credits=1), scene.outside.wechat
    # If a midnight is near, the scenario starts after it.
    margin_ms = 2000 * PATIENCE_SECONDS
    soon = now_ms() + margin_ms
    midnight = soon + DAY_MS - (soon + CHINA_OFFSET_MS) % DAY_MS
    sleep_until(midnight - DAY_MS)

    wechat.script.plan(user.id, Reply(errcode=45009))
    message = user.send()
    until("the result of the first attempt", lambda: "45009" in str(user.delivery(message, "wechat")["log"]))

    delivery = user.delivery(message, "wechat")
    expect("the state and the calls", [delivery["state"], len(wechat.about(user.id))], ["waiting", 1])
    # The pause begins when the attempt is reported, a little after WeChat's answer.
    expect(f"whether {delivery['next']} is just after {midnight}", midnight <= delivery["next"] < midnight + margin_ms, True)


@scenario
def refused_by_wechat(scene: Scene) -> None:
    """43101 clears the user's consents to that template, because WeChat's count is the true one."""
    scene.template()
    scene.template("other")
    user = scene.user(credits=4)
    user.accept("other")
    waiting = user.send(**LATER)
    scene.outside.wechat.script.plan(user.id, Reply(errcode=43101))
    user.delivered(user.send(channels=["wechat"]), "wechat", "failed")
    expect("the credits", [user.credits(), user.credits("other")], [0, 1])
    expect("a send and the waiting message",
           [user.try_send().outcome, user.current(waiting)["state"]], ["409 no_consent", "waiting"])
    expect("the last change", pick(user.export()["history"][-1], "what", "template", "source"), ["withdraw", REMINDER, "wechat"])


@scenario
def lost_wechat_answer(scene: Scene) -> None:
    """After a broken connection or a timeout the delivery is `unknown`. Only a resend calls again."""
    channel, wechat = "wechat-hasty", scene.outside.wechat
    scene.template(channels=[channel])
    user = scene.user(credits=2)
    for reply in (Reply(is_lost=True), Reply(before=lambda: time.sleep(5))):
        wechat.script.plan(user.id, reply)
        message = user.send()
        user.delivered(message, channel, "unknown")
    time.sleep(1.5)
    expect("the calls", len(wechat.about(user.id)), 2)
    scene.app(f"POST {user.route(message)}/resend", {"channel": channel})
    user.delivered(message, channel)
    expect("the calls after the resend", len(wechat.about(user.id)), 3)


@scenario
def one_at_a_time(scene: Scene) -> None:
    """The calls for one user never overlap."""
    scene.template(channels=["wechat"], **LONG_TERM)
    user, wechat, seconds = scene.user(credits=1), scene.outside.wechat, 0.3
    wechat.script.plan(user.id, *[Reply(before=lambda: time.sleep(seconds))] * 6)
    due = now_ms() + 1000
    for message in [user.send(at=due) for _ in range(6)]:
        user.delivered(message, "wechat")
    overlaps = [later.arrived - earlier.arrived < seconds for earlier, later in itertools.pairwise(wechat.about(user.id))]
    expect("which calls overlap", overlaps, [False] * 5)
