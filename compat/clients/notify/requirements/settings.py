"""Scenarios that need nodes of their own: retention, limits, and restarts of all nodes."""

from clients.notify.api import now_ms, sleep_until
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, new_key, pick, scenario, texts
from harness.lab import expect, until


@scenario
def retention(scene: Scene) -> None:
    """An ended message goes after `notify.retention.ms`, with its key. Waiting messages and consents stay."""
    scene.lab.start({"notify.retention.ms": "2000"})
    scene.template()
    user = scene.user(credits=4)
    waiting, cancelled = user.send(**LATER), user.send(**LATER)
    user.me(f"DELETE messages/{cancelled['id']}")
    stream = user.stream()
    sent = user.ended(user.send("first", key="key"))
    until("the end of the sent message", lambda: scene.app.ask(f"GET {user.route(sent)}").status == 404, 120)
    expect("whether it went early", now_ms() < sent["ended"] + 2000, False)
    expect("the messages", [it["id"] for it in user.export()["messages"]], [waiting["id"]])
    expect("the inbox, the unread count and the credits", [user.inbox(), user.me("GET")["unread"], user.credits()], [[], 0, 2])
    user.send("second", key="key")
    expect("the stream", texts(stream.wait(2)), ["first", "second"])


@scenario
def memory_limit(scene: Scene) -> None:
    """At `notify.max.state.bytes`, consents and messages are refused. Delivering, cancelling and erasing go on."""
    limit = 4 << 20
    scene.lab.start({"notify.max.state.bytes": str(limit)})
    scene.template(fields=[{"name": it, "type": "text", "max_length": 2000} for it in "ab"], **LONG_TERM)
    scene.template("small")
    user = scene.user(credits=1)
    user.accept("small")
    due = user.send("due", "small", delay_ms=8000)
    data, messages = {"a": "a" * 2000, "b": "b" * 2000}, []
    # One user's partition has a share of the limit, so this ends long before the user has 1,000 messages.
    while (answer := user.try_send(data=data, **LATER)).outcome == "ok":
        messages.append(answer.json)
    expect("the refusal", answer.outcome, "429 busy")
    expect(f"whether {answer.text} names the limit", "notify.max.state.bytes" in answer.text, True)
    until("the metric", lambda: 4000 * len(messages) <= scene.lab.metric("walser_notify_state_bytes") <= limit)
    outcomes = (user.me.ask("POST consents", {"accept": ["small"], "item": f"{it:0128}"}, new_key()).outcome for it in range(100))
    expect("the first refusal of a consent", next((it for it in outcomes if it != "ok"), None), "429 busy")
    user.ended(due)
    user.me(f"DELETE messages/{messages[0]['id']}")
    expect("the withdrawal", user.me(f"DELETE consents/{REMINDER}")["cancelled"], len(messages) - 1)
    scene.app(f"DELETE {user.path}")
    user.renew_token()
    user.accept()
    user.send(data=data)


@scenario
def other_settings(scene: Scene) -> None:
    """The settings choose the long-term categories, the partitions and the limit on streams. The metrics count the state."""
    scene.lab.start({"notify.long.term.categories": "games", "notify.max.streams": "2", "notify.state.topic.num.partitions": "2"})
    scene.app.refuses("400", "PUT templates/bad", {"title": "A", "fields": [{"name": "thing1"}]} | LONG_TERM)
    scene.template(kind="long_term", category="games")
    users = [scene.user(it, credits=1) for it in "abc"]
    users[0].send(**LATER)
    expect("the refusals", [it.stream().refusal for it in users], [0, 0, 429])
    expect("the partitions", len(scene.lab.walser("topic", "describe", "__notify")[0]["partitions"]), 2)
    until("the metrics",
          lambda: [scene.lab.metric(f"walser_notify_{it}") for it in ("users", "waiting_messages", "streams")] == [3, 1, 2])


@scenario
def downtime(scene: Scene) -> None:
    """All state survives SIGKILL of all nodes. A message that fell due meanwhile is sent, unless it has expired."""
    scene.lab.start()
    scene.template()
    user, erased, idle = scene.user(credits=3), scene.user("erased", credits=1), scene.user("idle", credits=2)
    erased.send(**LATER)
    scene.app(f"DELETE {erased.path}")
    idle.set_email()
    idle.accept(item="a", always=True)
    idle.ended(idle.send(page="/a"))
    idle.me("POST inbox/read", {})
    kept = idle.send(key="key", **LATER)
    idle.me("PUT switch", {"enabled": False})
    before = [idle.export(), idle.inbox()]
    due = now_ms() + 3000
    late, expired = user.send("late", at=due), user.send("expired", at=due, expires_at=due + 500)
    scene.lab.brokers.kill()
    expect("whether the nodes died before the due time", now_ms() < due, True)
    sleep_until(due + 500)
    for node in scene.lab.nodes:
        node.spawn()
    user.ended(late)
    user.ended(expired, "expired")
    scene.lab.brokers.settle()
    expect("the inbox and the credits", [texts(user.inbox()), user.credits()], [["late"], 2])
    expect("the other user", [idle.export(), idle.inbox()], before)
    expect("a repetition", pick(idle.send(key="key", **LATER), "id", "due"), pick(kept, "id", "due"))
    scene.app.refuses("404", f"GET {erased.path}")
