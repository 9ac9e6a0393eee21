"""Templates: their typed fields, versions, bans and deletion."""

from clients.notify.api import Json
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, User, new_key, pick, request, scenario, texts
from harness.lab import expect, until

# For each field: its further keys, values that it takes, and values that it refuses. The first of each is at and past the limit.
FIELDS: dict[str, tuple[Json, list[str], list[str]]] = {
    "thing1": ({}, ["a" * 20, "课" * 20, "😀" * 20, "<b>&"], ["a" * 21, "课" * 21]),
    "number2": ({}, ["1" * 32, "3.14"], ["1" * 33, "12a", "1.2.3"]),
    "letter3": ({}, ["aZ" * 16], ["a" * 33, "a1", "ä"]),
    "character_string4": ({}, ["a1-_" * 8], ["a" * 33, "课"]),
    "symbol5": ({}, ["%+-*!"], ["%" * 6, "a", "1"]),
    "phrase6": ({}, ["配送已完成"], ["配送已完成了", "done"]),
    "name7": ({}, ["a" * 20, "张" * 10, "张" + "a" * 9, "Ada Lovelace"], ["a" * 21, "张" * 11, "张" + "a" * 10, "Ada2"]),
    "amount8": ({}, ["¥1234567890.50元", "1234567890", "$5"], ["¥12345678901", "12345678901", "¥", "five", "$$5"]),
    "phone_number9": ({}, ["+86-0766-66888866"], ["+86-0766-668888661", "call me"]),
    "car_number10": ({}, ["粤A8Z888挂", "AB123456"], ["粤A8Z8888挂", "A粤12345", "AB-123"]),
    "time11": ({}, ["23:59", "2026-10-01 15:01", "2026年10月1日", "15:01~16:30"], ["24:01", "15:60", "soon", "1:00~2:00~3:00"]),
    "date12": ({}, ["2026-12-31", "2026年10月1日 15:01", "2026-10-01~2026-10-02"], ["2026-12-32", "2026-13-01", "15:01"]),
    "enum13": ({"values": ["paid", "open"]}, ["paid", "open"], ["late", "Paid"]),
    "note": ({"type": "text"}, ["ü" * 200], ["ü" * 201]),
    "essay": ({"type": "text", "max_length": 2000}, ["a" * 2000], ["a" * 2001]),
}
NEVER = ["", "a\nb", "a\rb", "a\tb", "a\x00", "a\x7f", "a\x85"]


def refuses_field(user: User, template: str, data: Json, name: str) -> None:
    """Both a send and a preview have to name the field."""
    for line, body in (("POST messages", {"user": user.id, "template": template}), (f"POST templates/{template}/preview", {})):
        expect(f"the field in the refusal of {data!s:.80}",
               user.app.refuses("400 bad_field", line, body | {"data": data})["field"], name)


@scenario
def field_types(scene: Scene) -> None:
    """S6: each type takes values up to its limit, and a refusal names the field."""
    scene.template()
    user = scene.user()
    for name, (options, good, bad) in FIELDS.items():
        scene.template(name, fields=[{"name": name} | options], **LONG_TERM)
        user.accept(name)
        for value in good:
            expect(f"the data of {name}", user.ended(user.send(template=name, data={name: value}))["data"], {name: value})
        for value in bad + NEVER:
            refuses_field(user, name, {name: value}, name)
    expect("the inbox", texts(user.inbox()), [value for _, good, _ in FIELDS.values() for value in good])


@scenario
def field_sets(scene: Scene) -> None:
    """S6: a message has all fields and no others, in any of three forms. A refused one costs no credit."""
    scene.template(fields=[{"name": "thing1", "label": "Course"}, {"name": "number2"}], text="{{thing1}} in room {{number2}}")
    user = scene.user(credits=1)
    refuses_field(user, REMINDER, {"thing1": "a"}, "number2")
    refuses_field(user, REMINDER, {"thing1": "a", "number2": "1", "thing3": "b"}, "thing3")
    for value in (None, True, ["1"], {"other": "1"}):
        refuses_field(user, REMINDER, {"thing1": "a", "number2": value}, "number2")
    data = {"thing1": {"value": "{{number2}}"}, "number2": 12}
    preview = scene.app(f"POST templates/{REMINDER}/preview", {"data": data})
    expect("the preview's text", preview["text"], "{{number2}} in room 12")
    expect("the credits", user.credits(), 1)
    user.ended(user.send(data=data))
    expect("the notices", [pick(it, "title", "text", "fields") for it in user.inbox()], [pick(preview, "title", "text", "fields")])


@scenario
def definitions(scene: Scene) -> None:
    """A definition is taken at its limits, and refused past them."""
    def fields(count: int) -> list[Json]:
        return [{"name": f"thing{it}"} for it in range(1, count + 1)]

    stored = scene.template("a" * 64, title="课" * 100, fields=fields(20))
    expect("the version and the first type", [stored["version"], stored["definition"]["fields"][0]["type"]], [1, "thing"])
    good = {"title": "A title", "fields": fields(1)}
    changes: list[Json] = [
        {"title": "a" * 101}, {"title": ""}, {"title": "a\r\nBcc: b"}, {"fields": fields(21)}, {"fields": fields(1) * 2},
        {"fields": [{"name": "untyped"}]}, {"fields": [{"name": "a", "type": "colour"}]}, {"fields": [{"name": "enum1"}]},
        {"fields": [{"name": "a", "type": "text", "max_length": 2001}]}, {"text": "{{missing}}"}, {"kind": "daily"},
    ]
    for change in changes:
        scene.app.refuses("400", "PUT templates/bad", good | change)
    for name in ("a" * 65, "a%20b"):
        scene.app.refuses("400", f"PUT templates/{name}", good)
    expect("the templates", [it["name"] for it in scene.app("GET templates")["items"]], ["a" * 64])


@scenario
def versions(scene: Scene) -> None:
    """Only a changed definition is a new version. A message keeps the version of its request, and the kind stays."""
    first = scene.template(text="old {{thing1}}")
    expect("the version of the same definition", scene.template(text="old {{thing1}}")["version"], 1)
    user = scene.user(credits=2)
    old = user.send(delay_ms=2000)
    second = scene.template(fields=[{"name": "number1"}], text="new {{number1}}")
    expect("the next version", second["version"], 2)
    expect("the first version", scene.app(f"GET templates/{REMINDER}?version=1"), first)
    scene.app.refuses("404", f"GET templates/{REMINDER}?version=3")
    expect("a send with the old fields", user.try_send().outcome, "400 bad_field")
    expect("the versions of the messages", [user.ended(it)["version"] for it in (old, user.send(data={"number1": 7}))], [1, 2])
    expect("the texts", sorted(it["text"] for it in user.inbox()), ["new 7", "old Algebra"])
    changed = scene.app.ask(f"PUT templates/{REMINDER}", second["definition"] | LONG_TERM)
    expect(f"whether the answer {changed.status} refuses a new kind", changed.status in (400, 409), True)


@scenario
def first_use(scene: Scene) -> None:
    """A node that has taken a template serves it at once, whichever node leads the user's partition."""
    for number in range(12):
        app, name, user = scene.app.at(number), f"t{number}", f"user-{number}"
        app(f"PUT templates/{name}", {"title": name, "fields": [{"name": "thing1"}]})
        me = app.with_token(app("POST tokens", {"user": user})["token"])
        me("POST /me/consents", {"accept": [name]}, new_key())
        app("POST messages", request(name, name, user=user), new_key())
        expect("the inbox", texts(me("GET /me/inbox")["items"]), [name])


@scenario
def ban(scene: Scene) -> None:
    """A ban refuses consents and sends, drops a message that falls due, and makes no version."""
    scene.template()
    user = scene.user(credits=2)
    waiting = user.send(delay_ms=4000)
    expect("the version", scene.template(banned=True)["version"], 1)
    expect("the result of a consent", user.answer(accept=[REMINDER]), {REMINDER: "ban"})
    expect("a send", user.try_send().outcome, "409 banned")
    expect("whether the dropped message has a reason", bool(user.ended(waiting, "dropped")["reason"]), True)
    expect("whether a definition without `banned` keeps the ban", scene.template()["definition"]["banned"], True)
    scene.template(banned=False)
    expect("the credits and the inbox", [user.credits(), user.inbox()], [2, []])
    user.ended(user.send())


@scenario
def delete_template(scene: Scene) -> None:
    """Deleting a template deletes its consents and messages. A new one of that name inherits nothing."""
    scene.template()
    scene.template("other")
    user = scene.user(credits=3)
    user.accept("other")
    user.ended(user.send("gone"))
    user.send("never", **LATER)
    user.ended(user.send("kept", "other"))
    scene.app(f"DELETE templates/{REMINDER}")
    scene.everywhere("the deletion", lambda node: node.ask(f"GET templates/{REMINDER}").status == 404)
    expect("a send", user.try_send().status, 404)
    expect("the version of the new template", scene.template()["version"], 1)
    expect("a send", user.try_send().outcome, "409 no_consent")
    expect("the inbox", texts(user.inbox()), ["kept"])
    expect("what the user sees", [user.credits(), *pick(user.me("GET"), "waiting", "unread")], [0, [], 1])
    expect("the messages", [it["template"] for it in scene.app.pages("messages")], ["other"])


@scenario
def delete_application(scene: Scene) -> None:
    """Deleting an application deletes its data and ends its tokens, and leaves its neighbour alone."""
    neighbour = scene.neighbour()
    for it in (scene, neighbour):
        it.template()
    user = scene.user(credits=3)
    namesake = User(neighbour, user.id)
    namesake.accept()
    user.ended(user.send())
    user.send(**LATER)
    scene.app("DELETE")
    scene.everywhere("the deletion", lambda node: node.ask(f"GET templates/{REMINDER}").status == 404)
    until("the end of the application", lambda: scene.summary() is None)
    scene.template()
    user.me.refuses("401 login_failed", "GET")
    scene.app.refuses("404", f"GET {user.path}")
    expect("the users and messages", [scene.app.pages("users"), scene.app.pages("messages")], [[], []])
    expect("a send", user.try_send().outcome, "409 no_consent")
    expect("the credits in the other application", namesake.credits(), 1)
