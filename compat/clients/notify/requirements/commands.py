"""The commands of `walser notify`."""

import json
from datetime import UTC, datetime
from typing import Any

from clients.notify.api import now_ms
from clients.notify.scene import REMINDER, Scene, pick, scenario, texts
from harness.lab import expect


def notify(scene: Scene, words: str, *more: str, stdin: str = "") -> Any:
    """The output of a command that has to succeed. `@` stands for the application."""
    return scene.lab.walser("notify", *words.replace("@", scene.name).split(), *more, stdin=stdin)


def fails(scene: Scene, words: str, hint: str) -> None:
    """The command has to fail with an error that has this text."""
    done = scene.lab.run("notify", *words.replace("@", scene.name).split())
    expect(f"whether `{words}` fails with {hint!r} in {done.stderr!r}", done.returncode != 0 and hint in done.stderr, True)


@scenario
def template_commands(scene: Scene) -> None:
    """The commands put, list, show, preview and delete templates, and list and delete applications."""
    definition = {"title": "Your course", "fields": [{"name": "thing1"}], "text": "{{thing1}} begins"}
    path = scene.lab.work / "definition.json"
    path.write_text(json.dumps(definition))
    notify(scene, "template put @ first", str(path))
    notify(scene, "template put @ second -", stdin=json.dumps(definition))
    scene.everywhere("the templates", lambda node: node.ask("GET templates/second").status == 200)
    expect("the list", [it["name"] for it in notify(scene, "template list @")], ["first", "second"])
    expect("the template", notify(scene, "template show @ first"), scene.app("GET templates/first"))
    expect("the preview", notify(scene, "template preview @ first", "thing1=a=b c")["text"], "a=b c begins")
    fails(scene, f"template preview @ first thing1={'a' * 21}", "thing1")
    expect("whether the application is listed", scene.name in [it["name"] for it in notify(scene, "apps")], True)
    fails(scene, "template delete @ first", "--yes")
    notify(scene, "template delete @ first --yes")
    scene.everywhere("the deletion", lambda node: node.ask("GET templates/first").status == 404)
    fails(scene, "template show @ first", "first")
    fails(scene, "delete @", "--yes")
    notify(scene, "delete @ --yes")
    scene.everywhere("the deletion", lambda node: node.ask("GET templates/second").status == 404)


@scenario
def message_commands(scene: Scene) -> None:
    """The commands import consents, and send, broadcast, list and cancel messages."""
    scene.template()
    user = scene.user()
    send = f"send @ {user.id} {REMINDER}"
    fails(scene, f"{send} thing1=early", "consent")
    for _ in range(4):
        notify(scene, f"import @ {user.id} --accept {REMINDER} --item algebra")
    sent = [notify(scene, f"{send} thing1=now --item algebra --page /algebra --key k") for _ in range(2)]
    expect("the repetition", sent[1]["id"], sent[0]["id"])
    expect("the inbox", [texts(user.inbox()), user.inbox()[0]["page"]], [["now"], "/algebra"])
    began = now_ms()
    timed = notify(scene, f"{send} thing1=soon --item algebra --in 10m --expires-in 1h")
    expect("whether it is due in ten minutes", began <= timed["due"] - 600_000 <= now_ms(), True)
    expect("the expiry", timed["expires"] - timed["due"], 3_600_000)
    second = now_ms() // 1000 + 3600
    date = datetime.fromtimestamp(second, UTC).isoformat()
    expect("the due time", notify(scene, f"{send} thing1=dated --item algebra --at {date}")["due"], second * 1000)
    expect("the broadcast", notify(scene, f"broadcast @ {REMINDER} thing1=all --item algebra --in 1h --key b")["sent"], 1)
    expect("the waiting messages", sorted(it["data"]["thing1"] for it in notify(scene, "messages @ --state waiting")),
           ["all", "dated", "soon"])
    expect("the cancel", notify(scene, f"cancel @ {REMINDER} --item algebra --to {user.id}"), {"cancelled": 3, "too_late": 1})
    expect("the credits", user.credits(), 3)


@scenario
def user_commands(scene: Scene) -> None:
    """The commands make tokens, and list, show, address and erase users."""
    scene.template()
    user = scene.user()
    expect("the user of the token", user.me.with_token(notify(scene, f"token @ {user.id}")["token"])("GET")["user"], user.id)
    notify(scene, f"import @ {user.id} --reject {REMINDER} --always")
    notify(scene, f"user contact @ {user.id} --openid o-ada", f"--email={user.email}")
    shown = notify(scene, f"user show @ {user.id}")
    expect("the export", shown, user.export())
    expect("the addresses and the choice",
           [*pick(shown, "email", "openid"), shown["choices"][0]["answer"]], [user.email, "o-ada", "reject"])
    expect("the users", [it["user"] for it in notify(scene, "user list @")], [user.id])
    fails(scene, f"user erase @ {user.id}", "--yes")
    notify(scene, f"user erase @ {user.id} --yes")
    scene.app.refuses("404", f"GET {user.path}")
