"""What users and applications can look up, the history of consent, export and erasure."""

from clients.notify.scene import LATER, REMINDER, Scene, User, new_key, pick, scenario, side_by_side, texts
from harness.lab import expect, until


@scenario
def own_subscriptions(scene: Scene) -> None:
    """S11: a user lists the own consents, kept answers and waiting messages."""
    scene.template()
    user = scene.user()
    expect("a new user", user.me("GET"),
           {"app": scene.name, "user": user.id, "enabled": True, "unread": 0, "consents": [], "choices": [], "waiting": []})
    scene.user("bob", credits=1).send(**LATER)
    for _ in range(3):
        user.accept(item="algebra", always=True)
    user.ended(user.send(item="algebra"))
    waiting = user.send(item="algebra", **LATER)
    title = f"Title of {REMINDER}"
    for node in user.me.each():
        found = node("GET")
        expect("the consents", [pick(it, "template", "title", "kind", "item", "credits") for it in found["consents"]],
               [[REMINDER, title, "one_time", "algebra", 1]])
        expect("the rest", pick(found, "unread", "choices", "waiting"), [
            1, [{"template": REMINDER, "title": title, "answer": "accept"}],
            [{"id": waiting["id"], "template": REMINDER, "title": title, "item": "algebra", "due": waiting["due"]}]])


@scenario
def lists(scene: Scene) -> None:
    """The pages of users and messages have each one once, from all partitions."""
    def fill(number: int) -> User:
        user = scene.user(str(number), credits=3)
        user.ended(user.send())
        user.me(f"DELETE messages/{user.send(**LATER)['id']}")
        user.send(**LATER)
        return user

    scene.template()
    ids = sorted(it.id for it in side_by_side(fill, range(25), 4))
    expect("the users", sorted(pick(it, "user", "consents", "waiting", "unread") for it in scene.app.pages("users?limit=4")),
           [[it, 1, 1, 1] for it in ids])
    for state in ("waiting", "sent", "cancelled"):
        found = scene.app.pages(f"messages?limit=4&state={state}")
        expect(f"the {state} messages", sorted(pick(it, "user", "state") for it in found), [[it, state] for it in ids])
    found = scene.app.pages("messages?limit=2")
    expect("the messages, and the different ones", [len(found), len({(it["user"], it["id"]) for it in found})], [75, 75])
    expect("the failed messages", scene.app.pages("messages?state=failed"), [])
    expect("the summary", pick(scene.summary() or {}, "templates", "users", "waiting", "ended"), [1, 25, 25, 50])
    for query in ("state=lost", "cursor=nonsense"):
        scene.app.refuses("400", f"GET messages?{query}")


@scenario
def history(scene: Scene) -> None:
    """The history has each change of consent with its source, and keeps the last 256."""
    scene.template()
    user = scene.user()
    user.accept(item="a")
    scene.app(f"POST {user.path}/consents", {"accept": [REMINDER]}, new_key())
    user.me(f"DELETE consents/{REMINDER}?item=a")
    user.answer(reject=[REMINDER], always=True)
    user.me(f"DELETE choices/{REMINDER}")
    for is_enabled in (False, True):
        user.me("PUT switch", {"enabled": is_enabled})
    changes = user.export()["history"]
    expect("the history", [pick(it, "what", "template", "item", "always", "source") for it in changes], [
        ["accept", REMINDER, "a", False, "user"], ["accept", REMINDER, None, False, "import"],
        ["withdraw", REMINDER, "a", False, "user"], ["reject", REMINDER, None, True, "user"],
        ["forget", REMINDER, None, False, "user"], ["switch_off", None, None, False, "user"],
        ["switch_on", None, None, False, "user"]])
    expect("the times", [it["time"] for it in changes], sorted(it["time"] for it in changes))
    side_by_side(lambda _: scene.app(f"POST {user.path}/consents", {"accept": [REMINDER]}, new_key()), range(256), 4)
    expect("the long history", [it["what"] for it in user.export()["history"]], ["accept"] * 256)


@scenario
def export_and_erasure(scene: Scene) -> None:
    """The export has all about a user. After the erasure nothing is left, the token is revoked, and no waiting message arrives."""
    scene.template()
    user, other = scene.user(credits=2), scene.user("bob", credits=1)
    user.accept(always=True)
    scene.app(f"PUT {user.path}/contact", {"email": user.email, "openid": "o-ada"})
    messages = [user.ended(user.send()), user.send(delay_ms=4000)]
    later = other.send("kept", at=messages[1]["due"] + 500)
    found = user.export()
    expect("the addresses", pick(found, "user", "email", "openid"), [user.id, user.email, "o-ada"])
    expect("the lengths", [len(it) for it in pick(found, "consents", "choices", "history")], [1, 1, 3])
    expect("the messages", sorted(found["messages"], key=lambda it: int(it["due"])), messages)
    for _ in range(2):
        scene.app(f"DELETE {user.path}")
    other.ended(later)
    for path in (user.path, *map(user.route, messages)):
        scene.app.refuses("404", f"GET {path}")
    for node in user.me.each():
        node.refuses("401 login_failed", "GET inbox")
    user.renew_token()
    expect("what the user sees",
           [user.inbox(), *pick(user.me("GET"), "consents", "choices", "waiting", "unread")], [[], [], [], [], 0])
    expect("a send", user.try_send().outcome, "409 no_consent")
    expect("the lists", [[it["user"] for it in scene.app.pages(path)] for path in ("users", "messages")], [[other.id]] * 2)
    expect("the other inbox", texts(other.inbox()), ["kept"])


@scenario
def return_after_erasure(scene: Scene) -> None:
    """An erasure ends the user's open stream. With a new token, the user starts afresh and can resume the stream."""
    scene.template()
    user = scene.user(credits=2)
    stream = user.stream(1)
    for text in "ab":
        user.send(text)
    stream.wait(2)
    scene.app(f"DELETE {user.path}")
    user.me.refuses("401 login_failed", "POST consents", {"accept": [REMINDER]}, new_key())

    user.renew_token()
    user.accept()
    resumed = user.stream(2, last_id=stream.last_id)
    user.send("c")
    until("the event `expired`", lambda: stream.named("expired"))
    expect("the old stream", texts(stream.notices), ["a", "b"])
    expect("the resumed stream and the inbox", [texts(resumed.wait(1)), texts(user.inbox())], [["c"], ["c"]])
    expect("the history", len(user.export()["history"]), 1)
