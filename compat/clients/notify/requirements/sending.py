"""Sending: pages, due times, expiry, idempotency keys and broadcasts."""

import re
from datetime import datetime, timedelta, timezone

from clients.notify.api import Json, now_ms
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, User, pick, request, scenario, side_by_side, texts
from harness.lab import expect

DAY_MS = 86_400_000


@scenario
def target_page(scene: Scene) -> None:
    """S7: a notice has the page of its request. A page is a path or a web address."""
    scene.template(**LONG_TERM)
    user = scene.user(credits=1)
    pages = ["/courses/algebra?room=1#top", "pages/index?id=7", "https://school.example/课", "/" + "a" * 1023, None]
    for page in pages:
        user.ended(user.send(page=page))
    for page in ("javascript:alert(1)", " JavaScript:alert(1)", "data:text/html,a", "/a\nb", "/" + "a" * 1024):
        scene.app.refuses("400", "POST messages", request(user=user.id, page=page))
    expect("the pages", [it["page"] for it in user.inbox()], pages)


@scenario
def stored_record(scene: Scene) -> None:
    """S8: a waiting message has its user, page, data and template, and is in the log before the answer."""
    scene.template()
    user = scene.user(credits=1)
    message = user.send("in-the-log", page="/courses/algebra", item="algebra", **LATER)
    expect("the form of the id", bool(re.fullmatch("[0-9a-f]{24}", message["id"])), True)
    expect("the message", pick(message, "user", "template", "item", "page", "data", "state", "ended", "read"),
           [user.id, REMINDER, "algebra", "/courses/algebra", {"thing1": "in-the-log"}, "waiting", None, False])
    expect("the message at each node",
           [it(f"GET {user.route(message)}") for it in scene.app.each()], [message] * len(scene.lab.nodes))
    found = scene.lab.run("topic", "consume", "__notify", "--grep=in-the-log")
    expect(f"whether the log has the message {found.stderr}", bool(found.stdout), True)


@scenario
def due_times(scene: Scene) -> None:
    """S9: messages arrive once, in the order of their times and never early. `at` takes milliseconds or a date."""
    scene.template(**LONG_TERM)
    user = scene.user(credits=1)
    start = (now_ms() // 1000 + 4) * 1000
    date = datetime.fromtimestamp(start // 1000, timezone(timedelta(hours=8))).isoformat()
    messages = [user.send("third", at=start + 600), user.send("first", at=date), user.send("second", at=start + 300)]
    expect("the due times", [it["due"] - start for it in messages], [600, 0, 300])
    expect("the default expiry", {it["expires"] - it["due"] for it in messages}, {2 * DAY_MS})
    for message in sorted(messages, key=lambda it: int(it["due"])):
        user.ended(message)
        expect("whether a message came early", now_ms() < message["due"], False)
    notices = user.inbox()
    expect("the inbox", texts(notices), ["first", "second", "third"])
    expect("the early notices", [it for it, due in zip(notices, (0, 300, 600), strict=True) if it["sent"] < start + due], [])
    user.ended(user.send(at=now_ms() - 60_000))


@scenario
def request_limits(scene: Scene) -> None:
    """Ids, items, keys, times and values are taken at their limits, and refused past them."""
    scene.template(**LONG_TERM)
    user = User(scene, "ü/ ?%" + "a" * 122)
    user.accept()
    user.send(item="ü" * 64, key="k" * 255, delay_ms=399 * DAY_MS)
    expect("the user's id", [it["user"] for it in user.export()["messages"]], [user.id])
    changes: list[Json] = [{"user": "a" * 129}, {"user": ""}, {"user": "a\n"}, {"item": "a" * 129}, {"delay_ms": 401 * DAY_MS},
                           {"delay_ms": -1}, {"at": "tomorrow"}, {"at": now_ms(), "delay_ms": 1}, {"at": 2**63}]
    for change in changes:
        scene.app.refuses("400", "POST messages", request(user=user.id) | change)
    scene.app.refuses("400", "POST messages", request(user=user.id), "k" * 256)
    scene.app.refuses("400", "POST messages", b'{"user": ')
    scene.template("long", fields=[{"name": it, "type": "text", "max_length": 2000} for it in "abc"], **LONG_TERM)
    user.accept("long")
    user.send(template="long", data={"a": "a" * 2000, "b": "b" * 2000, "c": "c" * 96})
    expect("values of 4,097 bytes",
           user.try_send(template="long", data={"a": "a" * 2000, "b": "b" * 2000, "c": "c" * 97}).status, 400)


@scenario
def send_keys(scene: Scene) -> None:
    """A key makes one message at any node. It counts for one user, and not for another request."""
    scene.template()
    ada, bob = scene.user(credits=5), scene.user("bob", credits=1)
    for key, options in (("now", {}), ("later", LATER)):
        answers = side_by_side(lambda it: ada.try_send(key=it[0], **it[1]), [(key, options)] * 9)
        expect("the different ids", len({it.json["id"] for it in answers}), 1)
        if not any(it.is_repeated for it in answers):
            expect("the statuses", sorted(it.status for it in answers), [200] * 8 + [201])
    others = [ada.try_send("Biology", key="now"), ada.try_send(key="now", page="/a"), ada.try_send(key="later", delay_ms=1)]
    expect("other requests with these keys", [it.outcome for it in others], ["409 conflict"] * 3)
    expect("the user of the same key", bob.send(key="now")["user"], bob.id)
    expect("a repetition without credits", bob.try_send(key="now").status, 200)
    ada.me(f"DELETE messages/{answers[0].json['id']}")
    expect("a repetition after the cancel", ada.send(key="later", **LATER)["state"], "cancelled")
    expect("the credits and the notices", [ada.credits(), len(ada.inbox())], [4, 1])
    expect("the different ids without a key", len({scene.app("POST messages", request(user=ada.id))["id"] for _ in range(2)}), 2)


@scenario
def broadcasts(scene: Scene) -> None:
    """A broadcast reaches the consents with exactly its item. A repetition reaches only those who lack the message."""
    scene.template()
    subscribers = [scene.user(str(it)) for it in range(30)]
    off, elsewhere, general, late = (scene.user(it) for it in ("off", "elsewhere", "general", "late"))
    side_by_side(lambda it: it.accept(item="algebra"), [*subscribers, *subscribers[:10], off])
    off.me("PUT switch", {"enabled": False})
    elsewhere.accept(item="biology")
    general.accept()
    body = request(item="algebra", page="/algebra")
    expect("the field", scene.app.refuses("400 bad_field", "POST broadcasts", request("a" * 21, item="algebra"))["field"], "thing1")
    expect("the answer", scene.app("POST broadcasts", body, "key"), {"sent": 30, "repeated": 0, "refused": 1})
    late.accept(item="algebra")
    # `repeated` counts only those who still have a consent.
    expect("the answer to the repetition", scene.app("POST broadcasts", body, "key"), {"sent": 1, "repeated": 10, "refused": 1})
    for user in (*subscribers, late):
        expect("the inbox", [pick(it, "item", "page") for it in user.inbox()], [["algebra", "/algebra"]])
    expect("the credits", [it.credits() for it in subscribers], [1] * 10 + [0] * 20)
    expect("the inboxes of the others", [it.inbox() for it in (off, elsewhere, general)], [[]] * 3)
    expect("the recipients of a timed one", scene.app("POST broadcasts", request(item="algebra", **LATER), "next")["sent"], 10)
    expect("its cancel", scene.app("POST cancel", {"template": REMINDER, "item": "algebra", "all_users": True}),
           {"cancelled": 10, "too_late": 31})
    expect("the credits", [it.credits() for it in subscribers], [1] * 10 + [0] * 20)
