"""The inbox: its pages, the unread count and streams."""

from clients.notify.api import now_ms
from clients.notify.scene import LONG_TERM, Scene, scenario, side_by_side, texts
from harness.lab import expect, until


@scenario
def reading(scene: Scene) -> None:
    """The inbox lists the newest first, in pages. Notices are marked as read by id, up to a position, or all."""
    scene.template(**LONG_TERM)
    user = scene.user(credits=1)
    messages = [user.ended(user.send(str(it))) for it in range(7)]
    page = user.me("GET inbox?limit=3")
    expect("the first page", [texts(page["items"]), page["unread"]], [["6", "5", "4"], 7])
    notices = user.inbox(limit=2)
    expect("the ids of all pages", [it["id"] for it in notices], [it["id"] for it in messages])
    for _ in range(2):
        expect("the count after one id", user.me("POST inbox/read", {"ids": [notices[5]["id"]]}), {"unread": 6})
    expect("the count after a position", user.me("POST inbox/read", {"until": notices[2]["position"]}), {"unread": 3})
    expect("the count after no ids", user.me("POST inbox/read", {"ids": []}), {"unread": 3})
    expect("the marks", [it["read"] for it in user.inbox()], [True, True, True, False, False, True, False])
    expect("the count after all", user.me("POST inbox/read", {}), {"unread": 0})
    expect("what the application sees", user.current(messages[6])["read"], True)


@scenario
def streams(scene: Scene) -> None:
    """A stream at any node has each new notice once and in order, and tells the unread count."""
    scene.template(**LONG_TERM)
    user, other = scene.user(credits=1), scene.user("bob", credits=1)
    user.ended(user.send("earlier"))
    opened = [user.stream(it) for it in range(3)]
    other.send("not for ada")
    side_by_side(lambda it: user.ended(user.send(str(it), delay_ms=it % 2 * 200)), range(40))
    notices = user.inbox()[1:]
    for stream in opened:
        expect("the first event", (stream.events[0].name, stream.events[0].data), ("ready", {"unread": 1}))
        expect("the notices", stream.wait(40), notices)
        expect("the ids", [it.id for it in stream.events if not it.name], [str(it["position"]) for it in notices])
    user.me("POST inbox/read", {})
    until("the new count", lambda: all(it.named("unread")[-1:] == [{"unread": 0}] for it in opened))
    expect("the connections of each stream", [len(it.named("ready")) for it in opened], [1] * 3)


@scenario
def resuming(scene: Scene) -> None:
    """A stream resumes at another node without a gap, also if it broke before its first notice."""
    scene.template(**LONG_TERM)
    user = scene.user(credits=1)
    silent = user.stream(0)
    silent.close()
    first = user.stream(0)
    user.send("seen")
    position = first.wait(1)[0]["position"]
    first.close()
    missed = [str(it) for it in range(150)]
    for text in missed:
        user.send(text)
    # A browser keeps the URL of its first request, and adds the header.
    resumed = [user.stream(1, last_id=first.last_id), user.stream(2, f"&after={position}"),
               user.stream(1, "&after=0", last_id=first.last_id)]
    from_ready = user.stream(2, last_id=silent.last_id)
    user.send("live")
    for stream in resumed:
        expect("the notices", texts(stream.wait(151)), [*missed, "live"])
    until("the last notice", lambda: "live" in texts(from_ready.notices))
    expect("the notices after the id of `ready`", texts(from_ready.notices), ["seen", *missed, "live"])


@scenario
def stream_expiry(scene: Scene) -> None:
    """A stream ends with its token, and the token opens no new one."""
    scene.template()
    user = scene.user(credits=1)
    short = scene.app("POST tokens", {"user": user.id, "lifetime_ms": 3000})
    stream = user.stream(1, token=short["token"])
    until("the event `expired`", lambda: stream.named("expired"))
    expect("whether the stream ended early", now_ms() < short["expires"], False)
    expect("the status of a new stream", user.stream(2, token=short["token"]).refusal, 401)


@scenario
def streams_of_one_user(scene: Scene) -> None:
    """A user has up to 16 streams on a node. A closed one makes room."""
    scene.template()
    user = scene.user()
    opened = [user.stream() for _ in range(17)]
    expect("the refusals", [it.refusal for it in opened], [0] * 16 + [429])
    opened[0].close()
    until("room for a stream", lambda: not user.stream().refusal)
