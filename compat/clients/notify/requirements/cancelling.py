"""Cancelling, and its race with the due time."""

from clients.notify.api import now_ms, sleep_until
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, scenario, side_by_side, texts
from harness.lab import expect


@scenario
def before_due(scene: Scene) -> None:
    """S10: a cancel by user, template and item removes only that message, which is never sent."""
    scene.template()
    scene.template("other")
    ada, bob = scene.user(credits=2), scene.user("bob", credits=1)
    ada.accept("other")
    due = now_ms() + 4000
    cancelled = ada.send("cancelled", item="a", at=due)
    others = [(ada, ada.send("item", item="b", at=due + 1)), (ada, ada.send("template", "other", item="a", at=due + 2)),
              (bob, bob.send("user", item="a", at=due))]
    body = {"template": REMINDER, "item": "a", "user": ada.id}
    expect("the answer", scene.app("POST cancel", body), {"cancelled": 1, "too_late": 0})
    expect("the answer to a repetition", scene.app("POST cancel", body), {"cancelled": 0, "too_late": 0})
    for user, message in others:
        user.ended(message)
    expect("the inboxes", [texts(ada.inbox()), texts(bob.inbox())], [["item", "template"], ["user"]])
    expect("the state and the credits", [ada.current(cancelled)["state"], ada.credits()], ["cancelled", 1])


@scenario
def too_late(scene: Scene) -> None:
    """Each way to cancel says when the message was sent. Cancelling twice returns one credit."""
    scene.template()
    user = scene.user(credits=3)
    sent = user.ended(user.send(item="a"))
    scene.app.refuses("409 too_late", f"DELETE {user.route(sent)}")
    user.me.refuses("409 too_late", f"DELETE messages/{sent['id']}")
    scene.app.refuses("409 too_late", "POST cancel", {"template": REMINDER, "item": "a", "user": user.id})
    user.me.refuses("404", f"DELETE messages/{'0' * 24}")
    waiting = user.send(**LATER)
    expect("the states", [scene.app(f"DELETE {user.route(waiting)}")["state"] for _ in range(2)], ["cancelled"] * 2)
    user.send(item="b", **LATER)
    expect("a cancel of all items",
           scene.app("POST cancel", {"template": REMINDER, "user": user.id}), {"cancelled": 1, "too_late": 1})
    expect("the credits and the notices", [user.credits(), len(user.inbox())], [2, 1])


@scenario
def cancel_race(scene: Scene) -> None:
    """S10: when a cancel meets the due time, its answer and the inbox agree."""
    def race(number: int) -> str:
        message = user.send(str(number), item=str(number), delay_ms=300)
        # The first cancel is early and the last one is late, so both outcomes occur. The others are within 10 ms.
        sleep_until(message["due"] + {0: -300, count - 1: 1000}.get(number, number % 20 - 10))
        if number % 3 == 0:
            return scene.app.ask("POST cancel", {"template": REMINDER, "item": str(number), "user": user.id}).outcome
        if number % 3 == 1:
            return scene.app.ask(f"DELETE {user.route(message)}").outcome
        return user.me.ask(f"DELETE messages/{message['id']}").outcome

    scene.template(**LONG_TERM)
    user, count = scene.user(credits=1), 240
    outcomes = side_by_side(race, range(count), 16)
    expect("the kinds of outcomes", set(outcomes), {"ok", "409 too_late"})
    expect("the inbox", sorted(map(int, texts(user.inbox()))), [it for it in range(count) if outcomes[it] != "ok"])
    states = {int(it["item"]): it["state"] for it in user.export()["messages"]}
    expect("the states", states, {it: "cancelled" if outcomes[it] == "ok" else "sent" for it in range(count)})
