"""The scene of one scenario, with its own application and users, and the list of all scenarios."""

import uuid
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any
from urllib.parse import quote

from clients.notify.api import Answer, Client, Json
from clients.notify.servers.outside import Outside
from clients.notify.stream import Stream
from harness.lab import Lab, expect, until

# The template that a request names unless the scenario says otherwise.
REMINDER = "reminder"
LONG_TERM: Json = {"kind": "long_term", "category": "education"}
# A message with these options stays waiting for the whole run.
LATER: Json = {"delay_ms": 86_400_000}


def new_key() -> str:
    """An idempotency key."""
    return uuid.uuid4().hex


def request(text: str = "Algebra", template: str = REMINDER, **options: Any) -> Json:
    """The body of a broadcast, or of a send without its user."""
    return {"template": template, "data": {"thing1": text}} | options


def texts(notices: Iterable[Json]) -> list[str]:
    """The value of the first field of each notice."""
    return [it["fields"][0]["value"] for it in notices]


def pick(found: Json, *names: str) -> list[Any]:
    """Some values of an object."""
    return [found[it] for it in names]


def side_by_side[T, R](action: Callable[[T], R], inputs: Iterable[T], threads: int = 12) -> list[R]:
    """Runs an action for each input at the same time."""
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(action, inputs))


class Scene:
    """`app` calls the routes below `apps/NAME`, as `admin` if the nodes have a login."""

    def __init__(self, name: str, lab: Lab, outside: Outside, cleanup: ExitStack, seed: int) -> None:
        self.name, self.lab, self.outside, self.cleanup, self.seed = name, lab, outside, cleanup, seed
        self.anonymous = Client(lab.ports["http"], f"/apps/{name}")
        self.app = self.anonymous.with_login("admin") if lab.login else self.anonymous

    def neighbour(self) -> Scene:
        """A second application on the same nodes. Its name begins with this one's."""
        return Scene(f"{self.name}-2", self.lab, self.outside, self.cleanup, self.seed)

    def template(self, name: str = REMINDER, **options: Any) -> Json:
        """Defines a template, by default with the one field `thing1`, and waits until all nodes have it."""
        definition = {"title": f"Title of {name}", "fields": [{"name": "thing1", "label": "Course"}], "wechat_id": f"wx-{name}"}
        stored: Json = self.app(f"PUT templates/{name}", definition | options)
        self.everywhere(f"the template {name}", lambda node: node.ask(f"GET templates/{name}").json == stored)
        return stored

    def everywhere(self, what: str, probe: Callable[[Client], object]) -> None:
        """Waits until a probe holds at each node."""
        until(f"{what} at all nodes", lambda: all(map(probe, self.app.each())))

    def user(self, name: str = "ada", credits: int = 0) -> User:
        """A user whose id no other scenario has, with so many consents to REMINDER."""
        user = User(self, f"{self.name}.{name}")
        for _ in range(credits):
            user.accept()
        return user

    def summary(self) -> Json | None:
        """The application's entry in the list of all."""
        return next((it for it in self.app("GET /apps")["items"] if it["name"] == self.name), None)


class User:
    """An end user. `me` has the user's token; all else is what the application's server does about the user."""

    def __init__(self, scene: Scene, user_id: str) -> None:
        self.scene, self.app, self.id = scene, scene.app, user_id
        self.path = f"users/{quote(user_id, safe='')}"
        self.email = f"{user_id}@school.example"
        self.renew_token()

    def renew_token(self) -> None:
        """Gets a new token from the application's server, as a user has to after an erasure."""
        self.token: str = self.app("POST tokens", {"user": self.id})["token"]
        self.me = Client(self.app.ports, "/me").with_token(self.token)

    def answer(self, **body: Any) -> dict[str, str]:
        """Answers a prompt, and returns the result for each template."""
        results: dict[str, str] = self.me("POST consents", body, new_key())["results"]
        return results

    def accept(self, template: str = REMINDER, **options: Any) -> None:
        """Agrees to one template."""
        expect("the result of a consent", self.answer(accept=[template], **options), {template: "accept"})

    def credits(self, template: str = REMINDER) -> int:
        """The free credits for all items together."""
        return sum(it["credits"] for it in self.me("GET")["consents"] if it["template"] == template)

    def set_email(self) -> None:
        """Gives the user an address."""
        self.app(f"PUT {self.path}/contact", {"email": self.email})

    def try_send(self, text: str = "Algebra", template: str = REMINDER, key: str = "", **options: Any) -> Answer:
        """A send that may be refused."""
        return self.app.ask("POST messages", request(text, template, user=self.id, **options), key or new_key())

    def send(self, text: str = "Algebra", template: str = REMINDER, key: str = "", **options: Any) -> Json:
        """A send that has to succeed."""
        message: Json = self.app("POST messages", request(text, template, user=self.id, **options), key or new_key())
        return message

    def route(self, message: Json) -> str:
        """The path of a message."""
        return f"{self.path}/messages/{message['id']}"

    def current(self, message: Json) -> Json:
        """The message as it is now."""
        found: Json = self.app(f"GET {self.route(message)}")
        return found

    def ended(self, message: Json, state: str = "sent") -> Json:
        """Waits until a message waits no more. It has to have this state then."""
        until("the end of a message", lambda: self.current(message)["state"] != "waiting")
        found = self.current(message)
        expect("the state of the message", found["state"], state)
        return found

    def delivery(self, message: Json, channel: str) -> Json:
        """One delivery of a message as it is now."""
        deliveries: list[Json] = self.current(message)["deliveries"]
        return next(it for it in deliveries if it["channel"] == channel)

    def delivered(self, message: Json, channel: str, state: str = "delivered") -> Json:
        """Waits until a delivery has ended. It has to have this state then."""
        until(f"the end of a delivery to {channel}", lambda: not is_open(self.delivery(message, channel)))
        found = self.delivery(message, channel)
        expect(f"the delivery to {channel} with the log {[it['result'] for it in found['log']]}", found["state"], state)
        return found

    def inbox(self, limit: int = 50) -> list[Json]:
        """The notices of all pages, oldest first."""
        notices, before = [], ""
        while True:
            page = self.me(f"GET inbox?limit={limit}{before}")
            notices += page["items"]
            if page["next"] is None:
                return notices[::-1]
            before = f"&before={page['next']}"

    def export(self) -> Json:
        """All that the broker stores about the user."""
        found: Json = self.app(f"GET {self.path}")
        return found

    def stream(self, node: int = 0, query: str = "", last_id: str = "", token: str = "") -> Stream:
        """Opens a stream at a node, and waits until it is ready or refused."""
        ports = list(self.app.ports)
        first = node % len(ports)
        stream = Stream(ports[first:] + ports[:first], f"token={token or self.token}{query}", last_id)
        self.scene.cleanup.enter_context(closing(stream))
        until("the start of a stream", lambda: stream.events or stream.refusal)
        return stream


def is_open(delivery: Json) -> bool:
    """Whether the channel will still make or finish an attempt."""
    return delivery["state"] in ("pending", "waiting", "trying")


Check = Callable[[Scene], None]
ALL: list[Check] = []


def scenario(check: Check) -> Check:
    """Registers a scenario."""
    ALL.append(check)
    return check
