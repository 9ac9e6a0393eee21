"""The ways of HTTP: records, notices, schemas, and RabbitMQ's management API."""

import http.client
import json
import time
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import walser

from faults.contract import api, history, logins
from faults.contract.lane import ANSWER_SECONDS, FAR_MS, POLL_SECONDS, Adapter, Lane, Route
from faults.contract.ways.table import LIFETIME_SECONDS

# A user may get 1,000 notices a day.
NOTICES_PER_USER = 500


def id_of(topic: str, record: dict[str, Any]) -> str:
    """The id of a record whose sender has given it none."""
    return str(walser.message_id(SimpleNamespace(**record | {"topic": topic, "headers": (), "key": None, "value": record["value"].encode()})))


class Web(Adapter):
    """What the three share."""

    def insist(self, route: Route, request: str, body: Any = None, headers: dict[str, str] | None = None) -> api.Answer:
        """Repeats a request, which must be safe to repeat, until a node gives a final answer."""
        while True:
            host = route.host
            try:
                answer = api.ask(host, request, body, headers, ANSWER_SECONDS)
                if answer.status < 500:
                    return answer
                answer.sure()
            except OSError as error:
                self.lane.note(history.ERROR, f"{request} at {host}: {error!r}")
            route.fail(host)
            time.sleep(POLL_SECONDS)


class Records(Web):
    """Writes with an idempotency key. Follows the topic, and resumes with the last id as a browser does."""

    last_id = ""

    def write(self, host: str) -> None:
        for message in self.outbox.messages():
            records = {"records": [{"key": "key", "value": message.sized().decode()}]}
            answer = self.insist(self.outbox.route, f"POST topics/{self.name}/records", records, {"idempotency-key": message.body})
            if answer.status == 200:
                self.outbox.acknowledged()
            elif message.is_forbidden:
                self.outbox.refused()
            else:
                raise OSError(answer)

    def read(self, host: str) -> None:
        with closing(http.client.HTTPConnection(host, api.PORT, timeout=ANSWER_SECONDS)) as connection:
            path = f"/api/v1/topics/{self.name}/follow?from=start"
            connection.request("GET", path, headers=logins.basic() | ({"last-event-id": self.last_id} if self.last_id else {}))
            stream, event = connection.getresponse(), dict[str, str]()
            if stream.status != 200:
                raise OSError(stream.read())
            self.inbox.opened()
            while self.inbox.stays(host):
                if not (line := stream.readline()):
                    raise ConnectionError(f"the stream has ended after {event}")
                name, _, value = line.decode().rstrip("\n").partition(": ")
                if name:
                    event[name] = value
                    continue
                self.last_id = event.get("id", self.last_id)
                if "event" not in event and "data" in event:
                    record = json.loads(event["data"])
                    self.inbox.got(record["value"], f"{record['partition']}:{record['offset']}")
                    self.inbox.identified(record["value"], id_of(self.name, record))
                    self.inbox.settled(record["value"])
                event = {}


class Notice(Web):
    """Schedules notices, and reads the inbox. Marking a notice as read settles it."""

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.app, self.newest_user = f"notify/apps/{self.name}", 0
        self.consented: dict[int, history.Span] = {}

    def write(self, host: str) -> None:
        route = self.outbox.route
        for message in self.outbox.messages():
            user = self.newest_user = message.number // NOTICES_PER_USER
            if user not in self.consented:
                began = time.monotonic()
                self.insist(route, f"POST {self.app}/users/u{user}/consents", {"accept": ["note"]}).sure()
                self.consented[user] = history.Span(began, time.monotonic())
            is_cancelled = message.is_forbidden and message.number % 8 == 2
            delay_ms = 2000 if is_cancelled else FAR_MS if message.is_forbidden else 300
            notice = {"user": f"u{user}", "template": "note", "data": {"body": message.body}, "delay_ms": delay_ms,
                      "expires_in_ms": LIFETIME_SECONDS * 1000}
            answer = self.insist(route, f"POST {self.app}/messages", notice, {"idempotency-key": message.body})
            if answer.status >= 300 and "no_consent" in str(answer.body):
                # The rules decide whether a person has given the consent up.
                self.lane.note(history.FORGOTTEN, *self.consented.pop(user))
            sent = answer.sure()
            if is_cancelled:
                # It may be too late, and then the outcome stays unknown.
                if self.insist(route, f"DELETE {self.app}/users/u{user}/messages/{sent['id']}").status < 300:
                    self.outbox.refused()
            else:
                (self.outbox.refused if message.is_forbidden else self.outbox.acknowledged)()

    def read(self, host: str) -> None:
        self.inbox.opened()
        tokens: dict[int, dict[str, str]] = {}
        while self.inbox.stays():
            for user in range(max(self.newest_user - 1, 0), self.newest_user + 1):
                if user not in tokens:
                    token = self.insist(self.inbox.route, f"POST {self.app}/tokens", {"user": f"u{user}"}).sure()["token"]
                    tokens[user] = {"authorization": f"Bearer {token}"}
                self.empty(tokens[user])
            self.inbox.pause()

    def empty(self, login: dict[str, str]) -> None:
        """Reads the unread notices of one user."""
        route = self.inbox.route
        page = self.insist(route, "GET notify/me/inbox?limit=5", None, login).sure()
        unread = [it for it in page["items"] if not it["read"]]
        while len(unread) < page["unread"] and page.get("next"):
            page = self.insist(route, f"GET notify/me/inbox?limit=100&before={page['next']}", None, login).sure()
            unread += [it for it in page["items"] if not it["read"]]
        for notice in reversed(unread):
            self.inbox.got(notice["text"], str(notice["position"]))
        if unread:
            self.insist(route, "POST notify/me/inbox/read", {"ids": [it["id"] for it in unread]}, login).sure()
        for notice in unread:
            self.inbox.settled(notice["text"])


class Schema(Web):
    """A message is a schema in a subject of its own. The reader fetches it by the writer's id, and deletes the subject."""

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.ids: dict[str, int] = {}

    def write(self, host: str) -> None:
        for message in self.outbox.messages(host):
            subject = f"{self.name}.{message.number}"
            schema = {"type": "fixed", "name": "Note", "doc": message.body, "size": "none" if message.is_forbidden else 1}
            answer = api.ask(host, f"POST /registry/subjects/{subject}/versions", {"schema": json.dumps(schema)},
                             seconds=ANSWER_SECONDS)
            if answer.status == 422:
                self.outbox.refused()
            else:
                self.ids[subject] = answer.sure()["id"]
                self.outbox.acknowledged()

    def read(self, host: str) -> None:
        self.inbox.opened()
        route = self.inbox.route
        while self.inbox.stays():
            for subject in self.insist(route, f"GET /registry/subjects?subjectPrefix={self.name}.").sure():
                path = f"schemas/ids/{self.ids[subject]}" if subject in self.ids else f"subjects/{subject}/versions/latest"
                body = json.loads(self.insist(route, f"GET /registry/{path}").sure()["schema"])["doc"]
                self.inbox.got(body, subject)
                if self.insist(route, f"DELETE /registry/subjects/{subject}").status == 200:
                    self.inbox.settled(body)
            self.inbox.pause()


class Management(Adapter):
    """Publishes to a queue and takes from it, as rabbitmqadmin does."""

    def post(self, host: str, path: str, body: dict[str, Any]) -> api.Answer:
        """One request."""
        return api.ask(f"{host}:{logins.MANAGEMENT_PORT}", f"POST /api/{path}", body)

    def write(self, host: str) -> None:
        for message in self.outbox.messages(host):
            properties = {"expiration": str(message.lifetime_seconds * 1000)} if message.lifetime_seconds else {}
            answer = self.post(host, "exchanges/%2F/amq.default/publish",
                               {"routing_key": self.name, "payload": message.sized().decode(), "properties": properties})
            if message.is_forbidden and 400 <= answer.status < 500:
                self.outbox.refused()
            elif answer.sure()["routed"]:
                self.outbox.acknowledged()

    def read(self, host: str) -> None:
        self.inbox.opened()
        while self.inbox.stays(host):
            for message in self.post(host, f"queues/%2F/{self.name}/get", {"count": 100, "ackmode": "ack_requeue_false"}).sure():
                self.inbox.got(message["payload"])
                self.inbox.identified(message["payload"], message["properties"].get("message_id"))
                self.inbox.vouched(message["properties"].get("user_id"))
                self.inbox.settled(message["payload"])
            self.inbox.pause()
