"""ACLs, tokens and the separation of applications and users, on nodes that are secured."""

from clients.notify.api import Client, Json, sleep_until
from clients.notify.channels.mail import unsubscribe_path
from clients.notify.scene import LATER, REMINDER, Scene, User, new_key, pick, request, scenario, texts
from harness.lab import PASSWORD, expect, until

DEFINITION = {"title": "Another", "fields": [{"name": "thing1"}]}
ME_ROUTES: list[tuple[str, Json | None]] = [
    ("GET", None), ("GET inbox", None), ("POST inbox/read", {}), ("PUT switch", {"enabled": False}),
    (f"GET prompt?templates={REMINDER}", None), ("POST consents", {"accept": [REMINDER]}), (f"DELETE consents/{REMINDER}", None),
    (f"DELETE choices/{REMINDER}", None), (f"DELETE messages/{'0' * 24}", None), ("GET stream", None),
]


def server(scene: Scene, name: str, actions: str, resource: str = "") -> Client:
    """Creates a login with these actions, by default on the scene's application, and waits until all nodes know its rule."""
    name = f"{scene.name}-{name}"
    if actions:
        scene.lab.walser("acl", "allow", name, f"--action={actions}", resource or f"--notify={scene.name}")
    # Nodes learn changes in order, so a node that knows the login knows the rule.
    scene.lab.walser("user", "create", name, "--password-stdin", stdin=PASSWORD)
    client = scene.app.with_login(name)
    until(f"the login {name}", lambda: all(it.ask("GET /apps").status != 401 for it in client.each()))
    return client


def routes(user: User, message: Json) -> list[tuple[str, str, Json | None]]:
    """Each route of an application with the actions that it needs. Those that destroy something come last."""
    return [
        ("describe", "GET templates", None), ("describe", f"GET templates/{REMINDER}", None), ("describe", "GET channels", None),
        ("describe", f"POST templates/{REMINDER}/preview", {"data": {"thing1": "a"}}),
        ("read", "GET users", None), ("read", f"GET {user.path}", None), ("read", "GET messages", None),
        ("read", f"GET {user.route(message)}", None),
        ("write", "POST messages", request(user=user.id)), ("write", "POST broadcasts", request()),
        ("read,write", f"PUT {user.path}/contact", {"email": user.email}), ("write", f"DELETE {user.route(message)}", None),
        ("write", "POST cancel", {"template": REMINDER, "all_users": True}),
        ("write", f"POST {user.route(message)}/resend", {"channel": "hook"}),
        ("read,write", "POST tokens", {"user": user.id}),
        ("alter", "PUT templates/another", DEFINITION), ("alter", f"POST {user.path}/consents", {"accept": [REMINDER]}),
        ("alter", "DELETE tokens", None),
        ("delete", f"DELETE {user.path}", None), ("delete", f"DELETE templates/{REMINDER}", None), ("delete", "DELETE", None),
    ]


def prepare(scene: Scene) -> tuple[User, Json]:
    """A user with credits and a waiting message."""
    scene.template()
    user = scene.user(credits=3)
    return user, user.send(channels=["hook"], **LATER)


def changed(token: str, place: int) -> str:
    """The token with another character at one place."""
    return token[:place] + ("B" if token[place] in "Aa" else "A") + token[place + 1:]


def refuses_token(scene: Scene, token: str) -> None:
    """No route of a user may take this token."""
    me = Client(scene.app.ports, "/me").with_token(token)
    for line, body in ME_ROUTES:
        me.refuses("401 login_failed", line, body)


@scenario
def acl_actions(scene: Scene) -> None:
    """Each action opens its routes and no others. As in Kafka, every action implies `describe`."""
    for actions in ("", "describe", "read", "write", "read,write", "alter", "delete"):
        user, message = prepare(scene)
        client = server(scene, actions.replace(",", "-") or "none", actions)
        given = {*actions.split(","), "describe"} if actions else set()
        expect(f"whether {actions!r} lists the application",
               scene.name in [it["name"] for it in client("GET /apps")["items"]], bool(given))
        for needed, line, body in routes(user, message):
            # The resend is allowed, but finds no failed delivery.
            wanted = "403" if not set(needed.split(",")) <= given else "409" if line.endswith("resend") else "ok"
            expect(f"the answer to {line} with {actions!r}", client.ask(line, body, new_key()).outcome.split()[0], wanted)
        if actions == "alter":
            importers = [it["by"] for it in user.export()["history"] if it["source"] == "import"]
            expect("the importers", [it.removeprefix("User:") for it in importers], [f"{scene.name}-alter"])


@scenario
def no_login(scene: Scene) -> None:
    """No login, a wrong password and a user's token open no route of an application. A login opens no route of a user."""
    user, message = prepare(scene)
    before = user.export()
    for client in (scene.anonymous, scene.anonymous.with_token(user.token)):
        for _, line, body in [("", "GET /apps", None), *routes(user, message)]:
            client.refuses("401", line, body)
    scene.app.with_login(f"{scene.name}-unknown", "wrong").refuses("401", "GET templates")
    for client in (scene.anonymous, scene.app):
        client.refuses("401", "GET /me")
    expect("the user", user.export(), before)
    expect("the widget without a login", scene.anonymous.ask("GET /widget.js").status, 200)


@scenario
def applications_apart(scene: Scene) -> None:
    """All rights on one application give none on another. Users with the same id share nothing."""
    neighbour = scene.neighbour()
    user, message = prepare(neighbour)
    before = user.export()
    scene.template()
    own = server(scene, "all", "read,write,alter,delete")
    for _, line, body in routes(user, message):
        Client(own.ports, neighbour.app.base, own.headers).refuses("403", line, body)
    expect("the listed applications", [it["name"] for it in own("GET /apps")["items"]], [scene.name])
    done = scene.lab.run("topic", "consume", "__notify", f"--user={scene.name}-all")
    expect("whether reading the internal topic fails, and its output", [done.returncode != 0, done.stdout], [True, ""])
    done = scene.lab.run("notify", "user", "show", neighbour.name, user.id, f"--user={scene.name}-all")
    expect("whether the command fails, and its output", [done.returncode != 0, done.stdout], [True, ""])
    namesake = User(scene, user.id)
    expect("what the namesake sees", pick(namesake.me("GET"), "app", "consents", "waiting"), [scene.name, [], []])
    expect("a send to the namesake", namesake.try_send().outcome, "409 no_consent")
    own.refuses("404", f"DELETE {user.route(message)}")
    own("POST cancel", {"template": REMINDER, "all_users": True})
    own(f"DELETE {user.path}")
    own("DELETE tokens")
    expect("the user of the other application", [user.export(), user.credits()], [before, 2])


@scenario
def topic_rules(scene: Scene) -> None:
    """A rule about all topics covers no application. Neither does one about a topic with the application's name."""
    scene.template()
    server(scene, "all-apps", "read", "--notify=*")("GET users")
    mirror = server(scene, "mirror", "read", "--topic=*")
    mirror.refuses("403", "GET users")
    done = scene.lab.run("topic", "consume", "__notify", "--from=start", f"--user={scene.name}-mirror")
    expect("whether reading the internal topic fails, and its output", [done.returncode != 0, done.stdout], [True, ""])
    server(scene, "namesake", "read", f"--topic={scene.name}").refuses("403", "GET users")


@scenario
def users_apart(scene: Scene) -> None:
    """A token opens only its user's data."""
    ada, waiting = prepare(scene)
    bob = scene.user("ada.b", credits=1)
    expect("a stream that names another user", bob.stream(query=f"&user={ada.id}").refusal, 400)
    stream = bob.stream(query="&after=0")
    sent = ada.ended(ada.send("for ada"))
    before = ada.export()
    for message in (waiting, sent):
        bob.me.refuses("404", f"DELETE messages/{message['id']}")
    bob.me.ask("POST inbox/read", {"ids": [sent["id"]]})
    bob.me.ask("POST consents", {"accept": [REMINDER], "user": ada.id})
    bob.ended(bob.send("for bob"))
    expect("the other user's notices", [texts(bob.inbox()), texts(stream.wait(1))], [["for bob"]] * 2)
    bob.me(f"DELETE consents/{REMINDER}")
    expect("the user", ada.export(), before)


@scenario
def bad_tokens(scene: Scene) -> None:
    """A changed, cut, expired or ended token is refused. Only a stream takes a token in its URL."""
    user, _ = prepare(scene)
    token = user.token
    short = scene.app("POST tokens", {"user": user.id, "lifetime_ms": 1000})
    scene.app("POST tokens", {"user": user.id, "lifetime_ms": 86_400_000})
    scene.app.refuses("400", "POST tokens", {"user": user.id, "lifetime_ms": 86_400_001})
    # The last character of base64 may have unused bits.
    for place in range(len(token) - 1):
        user.me.with_token(changed(token, place)).refuses("401 login_failed", "GET")
    sleep_until(short["expires"] + 1)
    for bad in ("nonsense", token[:-4], token + "AAAA", short["token"]):
        refuses_token(scene, bad)
    scene.anonymous.refuses("401", f"GET /me/inbox?token={token}")
    stream = user.stream(1)
    scene.app("DELETE tokens")
    until("the end of the token", lambda: all(it.ask("GET").status == 401 for it in user.me.each()))
    refuses_token(scene, token)
    renewed = scene.user()
    renewed.ended(renewed.send("after the end"))
    until("the end of the open stream", lambda: stream.named("expired") or stream.refusal)
    expect("the notices in that stream", stream.notices, [])


@scenario
def kinds_of_tokens(scene: Scene) -> None:
    """The token of an unsubscribe link is no user's token, and the reverse. The link needs no login."""
    user, _ = prepare(scene)
    user.set_email()
    user.delivered(user.send(channels=["mail"]), "mail")
    path = unsubscribe_path(scene.outside.mailpit.mails(user.email)[0])
    token = path.rpartition("/")[2]
    refuses_token(scene, token)
    expect("a stream with the link's token", user.stream(token=token).refusal, 401)
    for bad in (user.token, changed(token, len(token) // 2)):
        status = scene.anonymous.ask(f"POST /unsubscribe/{bad}").status
        expect(f"whether the status {status} is a refusal", status in (400, 401, 404), True)
    expect("the credits", user.credits(), 1)
    expect("the link, and the credits after it", [scene.anonymous.ask(f"POST {path}").status, user.credits()], [200, 0])


@scenario
def other_origins(scene: Scene) -> None:
    """A page of any origin may call the routes of a user, but not those of an application."""
    user, _ = prepare(scene)
    origin = {"Origin": "https://school.example"}
    asking = origin | {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "authorization,idempotency-key"}
    preflight = scene.anonymous.ask("OPTIONS /me/consents", headers=asking)
    allowed = preflight.headers.get("Access-Control-Allow-Headers", "").lower()
    expect("the headers that the preflight lacks", [it for it in ("authorization", "idempotency-key") if it not in allowed], [])
    for answer, outcome in ((preflight, "ok"), (user.me.ask("POST consents", {"accept": [REMINDER]}, headers=origin), "ok"),
                            (user.me.with_token("wrong").ask("GET", headers=origin), "401 login_failed")):
        expect("the outcome, and whether the page may read it",
               [answer.outcome, answer.headers["Access-Control-Allow-Origin"] in ("*", origin["Origin"])], [outcome, True])
    expect("the origin that may list users",
           scene.app.ask("GET users", headers=origin).headers["Access-Control-Allow-Origin"], None)


@scenario
def listed_application(scene: Scene) -> None:
    """Only an application that a channel lists can see and use it. The list shows no address or secret."""
    neighbour = scene.neighbour()
    (insider, _), (outsider, _) = prepare(scene), prepare(neighbour)
    public = [{"name": "hook", "kind": "webhook"}, {"name": "mail", "kind": "mail"}]
    expect("the channels", [it.app("GET channels")["items"] for it in (scene, neighbour)],
           [[*public, {"name": "private", "kind": "webhook"}], public])
    neighbour.app.refuses("400", "POST messages", request(user=outsider.id, channels=["private"]))
    neighbour.app.refuses("400", "POST broadcasts", request(channels=["private"]))
    neighbour.app.refuses("400", "PUT templates/another", DEFINITION | {"channels": ["private"]})
    sent = outsider.ended(outsider.send())
    expect("whether a resend is taken",
           neighbour.app.ask(f"POST {outsider.route(sent)}/resend", {"channel": "private"}).status < 400, False)
    insider.delivered(insider.send(channels=["private"]), "private")
    expect("the webhooks about the outsider", scene.outside.hooks.about(outsider.id), [])


@scenario
def no_urls(scene: Scene) -> None:
    """No request makes the broker call an address. The address here is another path of the receiver of webhooks."""
    user, _ = prepare(scene)
    url = f"{scene.outside.hooks.url}/from-a-request"
    for channel in (url, {"url": url}, {"name": "hook", "url": url}):
        scene.app.refuses("400", "POST messages", request(user=user.id, channels=[channel]))
        scene.app.refuses("400", "PUT templates/another", DEFINITION | {"channels": [channel]})
    scene.app.refuses("400", "POST messages", request(user=user.id, channels=["hook"], url=url))
    scene.app.refuses("400", f"PUT {user.path}/contact", {"email": url})
    user.delivered(user.send(channels=["hook"], page=url), "hook")
    expect("the paths that were called", {it.path for it in scene.outside.hooks.requests}, {"/hook"})
