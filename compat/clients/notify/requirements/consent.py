"""Consent: no send without it, one message for each credit, and the outcomes of a prompt."""

from collections import Counter

from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, new_key, pick, request, scenario, side_by_side, texts
from harness.lab import expect


@scenario
def no_consent(scene: Scene) -> None:
    """S2: a send needs this user's earlier consent to this template."""
    scene.template()
    scene.template("other")
    user = scene.user()
    scene.user("bob", credits=1)
    expect("a send to an unknown user", user.try_send().outcome, "409 no_consent")
    scene.app.refuses("404", f"GET {user.path}")
    user.answer(accept=["other"], reject=[REMINDER])
    expect("a send after a rejection", [user.try_send().outcome, user.try_send(**LATER).outcome], ["409 no_consent"] * 2)
    user.accept()
    user.ended(user.send("agreed"))
    expect("the inbox", texts(user.inbox()), ["agreed"])


@scenario
def one_time(scene: Scene) -> None:
    """S3: two consents pay for two messages. Each can be cancelled alone, which returns its credit."""
    scene.template()
    user = scene.user(credits=2)
    user.answer(reject=[REMINDER])
    first, second = user.send("first", **LATER), user.send("second", **LATER)
    expect("the third send", user.try_send().outcome, "409 no_consent")
    user.me(f"DELETE messages/{first['id']}")
    expect("the states", [user.current(it)["state"] for it in (first, second)], ["cancelled", "waiting"])
    user.ended(user.send("third"))
    expect("the fourth send", user.try_send().outcome, "409 no_consent")
    expect("the inbox", texts(user.inbox()), ["third"])


@scenario
def concurrent_sends(scene: Scene) -> None:
    """S3: sends and broadcasts through all nodes at once never get more than the credits."""
    def attempt(number: int) -> str:
        if number % 6 == 5:
            return "ok" if scene.app("POST broadcasts", request(str(number)), new_key())["sent"] else "409 no_consent"
        return user.try_send(str(number)).outcome

    scene.template()
    user = scene.user()
    for turn in range(1, 6):
        side_by_side(lambda _: user.accept(), range(7))
        expect("the outcomes", Counter(side_by_side(attempt, range(36), 36)), {"ok": 7, "409 no_consent": 29})
        expect("the notices and the credits", [len(user.inbox()), user.credits()], [7 * turn, 0])


@scenario
def long_term(scene: Scene) -> None:
    """S4: one consent pays for many messages until it is rejected. Only a public service may have such a template."""
    offers = {"title": "Offers", "fields": [{"name": "thing1"}], "kind": "long_term"}
    for definition in (offers, offers | {"category": "games"}):
        scene.app.refuses("400", "PUT templates/bad", definition)
    for name in ("government", "health", "transport", "finance", "education"):
        scene.template(name, kind="long_term", category=name)
    scene.template(**LONG_TERM)
    user = scene.user(credits=1)
    for number in range(10):
        user.ended(user.send(str(number)))
    expect("the consents", [pick(it, "kind", "credits") for it in user.me("GET")["consents"]], [["long_term", None]])
    waiting = user.send(**LATER)
    user.answer(reject=[REMINDER])
    expect("a send after the rejection", user.try_send().outcome, "409 no_consent")
    expect("the waiting message and the notices", [user.current(waiting)["state"], len(user.inbox())], ["cancelled", 10])


@scenario
def prompt_outcomes(scene: Scene) -> None:
    """S5: a prompt has one to three templates of one kind. Each ends as accept, reject, ban or filter."""
    for name in "abcd":
        scene.template(name)
    scene.template("twin", title="Title of a")
    scene.template("banned", banned=True)
    scene.template("long", **LONG_TERM)
    user = scene.user()
    for body in ({}, {"accept": list("abcd")}, {"accept": ["a", "b"], "reject": ["c", "d"]}, {"accept": ["a", "a"]},
                 {"accept": ["a"], "reject": ["a"]}, {"accept": ["a", "long"]}):
        user.me.refuses("400", "POST consents", body)
    user.me.refuses("404", "POST consents", {"accept": ["a", "unknown"]})
    expect("the consents after refused requests", user.me("GET")["consents"], [])
    prompt = user.me("GET prompt?templates=a,twin,banned")["templates"]
    expect("the prompt", [pick(it, "template", "labels", "answer") for it in prompt],
           [["a", ["Course"], None], ["twin", ["Course"], "filter"], ["banned", ["Course"], "ban"]])
    expect("the results", user.answer(accept=["a", "twin", "banned"]), {"a": "accept", "twin": "filter", "banned": "ban"})
    expect("the results", user.answer(accept=["b", "c"], reject=["d"]), {"b": "accept", "c": "accept", "d": "reject"})
    expect("the credits", [user.credits(it) for it in (*"abcd", "twin", "banned")], [1, 1, 1, 0, 0, 0])


@scenario
def kept_answers(scene: Scene) -> None:
    """S5: `always` keeps answers. A kept rejection withdraws, and overrides a plain accept until it is forgotten."""
    def kept() -> list[str | None]:
        return [it["answer"] for it in user.me(f"GET prompt?templates=other,{REMINDER}")["templates"]]

    scene.template()
    scene.template("other")
    user = scene.user(credits=2)
    waiting = user.send(**LATER)
    user.answer(accept=["other"], reject=[REMINDER], always=True)
    expect("the kept answers", kept(), ["accept", "reject"])
    expect("the choices",
           {it["template"]: it["answer"] for it in user.me("GET")["choices"]}, {"other": "accept", REMINDER: "reject"})
    expect("a plain accept", user.answer(accept=[REMINDER]), {REMINDER: "reject"})
    expect("the credits and the message", [user.credits(), user.current(waiting)["state"]], [0, "cancelled"])
    user.me(f"DELETE choices/{REMINDER}")
    expect("the kept answers", kept(), ["accept", None])
    user.accept()
    user.answer(reject=["other"], always=True)
    user.accept("other", always=True)
    expect("the credits", [user.credits(), user.credits("other")], [1, 1])


@scenario
def master_switch(scene: Scene) -> None:
    """S5: while the switch is off, consents and sends are refused, and a message that falls due is dropped."""
    scene.template()
    user = scene.user(credits=2)
    waiting = user.send(delay_ms=3000)
    user.me("PUT switch", {"enabled": False})
    expect("the switch", [user.me("GET")["enabled"], user.me(f"GET prompt?templates={REMINDER}")["enabled"]], [False, False])
    user.me.refuses("409 switched_off", "POST consents", {"accept": [REMINDER]})
    expect("a send", user.try_send().outcome, "409 switched_off")
    user.ended(waiting, "dropped")
    user.me("PUT switch", {"enabled": True})
    expect("the credits and the inbox", [user.credits(), user.inbox()], [2, []])
    user.ended(user.send())


@scenario
def items(scene: Scene) -> None:
    """A consent with an item pays only for that item. One without pays for any, and is used last."""
    scene.template()
    user = scene.user()
    user.accept(item="algebra")
    expect("sends about something else", [user.try_send().outcome, user.try_send(item="biology").outcome], ["409 no_consent"] * 2)
    user.accept()
    user.ended(user.send(item="algebra"))
    user.ended(user.send(item="biology"))
    expect("a third send", user.try_send(item="algebra").outcome, "409 no_consent")


@scenario
def consent_keys(scene: Scene) -> None:
    """A consent that is repeated with its key gives one credit, also after the credit was spent."""
    scene.template()
    user = scene.user()
    for client, line in ((user.me, "POST consents"), (scene.app, f"POST {user.path}/consents")):
        key, body = new_key(), {"accept": [REMINDER]}
        answers = side_by_side(lambda it: it[0](*it[1:]), [(client, line, body, key)] * 9)
        expect("the answers", answers, [{"results": {REMINDER: "accept"}}] * 9)
        expect("the credits", user.credits(), 1)
        user.ended(user.send())
        client(line, body, key)
        expect("the credits after a late repetition", user.credits(), 0)


@scenario
def withdrawal(scene: Scene) -> None:
    """Withdrawing removes the credits and cancels the waiting messages, of one item or of all."""
    scene.template()
    user = scene.user()
    for item in "aabb":
        user.accept(item=item)
    messages = [user.send(item=it, **LATER) for it in "ab"]
    expect("the answer", user.me(f"DELETE consents/{REMINDER}?item=a"), {"cancelled": 1, "too_late": 0})
    expect("the states", [user.current(it)["state"] for it in messages], ["cancelled", "waiting"])
    expect("the consents", [pick(it, "item", "credits") for it in user.me("GET")["consents"]], [["b", 1]])
    expect("the answer", user.me(f"DELETE consents/{REMINDER}"), {"cancelled": 1, "too_late": 0})
    expect("what is left", pick(user.me("GET"), "consents", "waiting"), [[], []])
    expect("the sends", [user.try_send(item=it).outcome for it in "ab"], ["409 no_consent"] * 2)


@scenario
def limits_of_a_user(scene: Scene) -> None:
    """A user has up to 200 consents, 1,000 credits of one, and 1,000 messages."""
    def consent(item: str) -> str:
        return scene.app.ask(f"POST {user.path}/consents", {"accept": [REMINDER], "item": item}, new_key()).outcome

    scene.template()
    user = scene.user()
    expect("the consents to items", Counter(side_by_side(consent, map(str, range(205)))), {"ok": 200, "429 busy": 5})
    user.me(f"DELETE consents/{REMINDER}")
    expect("the consents to one item", Counter(side_by_side(consent, "a" * 1005)), {"ok": 1000, "429 busy": 5})
    side_by_side(lambda _: user.send(item="a", **LATER), range(1000))
    expect("one more consent and message", [consent("b"), user.try_send(item="b").outcome, user.credits()], ["ok", "429 busy", 1])
    scene.app.refuses("400", "POST cancel", {"template": REMINDER, "user": None})
    expect("the cancel of all", scene.app("POST cancel", {"template": REMINDER, "all_users": True}),
           {"cancelled": 1000, "too_late": 0})
    expect("the credits", user.credits(), 1001)
