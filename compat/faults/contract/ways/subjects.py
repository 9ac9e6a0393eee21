"""The ways of NATS, with nats-py: stored events and durable actors."""

import asyncio
import itertools
import json
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from nats.aio.client import Client
from nats.errors import Error

from faults.contract import api, history, logins
from faults.contract.lane import ANSWER_SECONDS, POLL_SECONDS, Adapter, Lane, Route

LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()
# Above the limit on an actor's state.
OVERSIZED_STATE_BYTES = 66_000


def do(work: Coroutine[Any, Any, Any]) -> Any:
    """Runs a call of the client."""
    return asyncio.run_coroutine_threadsafe(work, LOOP).result()


async def ignore(_: Exception) -> None:
    """The caller notices a lost connection by itself."""


class Link:
    """One client, which moves from node to node."""

    def __init__(self, lane: Lane, route: Route) -> None:
        self.lane, self.route, self.host, self.nats = lane, route, "", Client()

    def connected(self) -> Any:
        """A connection to the node of its route. Pings end it if that node freezes."""
        if not self.nats.is_connected or self.host != self.route.host:
            self.close()
            self.nats, self.host = Client(), self.route.host
            do(self.nats.connect(f"nats://{self.host}:4222", allow_reconnect=False, ping_interval=1, max_outstanding_pings=3,
                                 max_reconnect_attempts=1, reconnect_time_wait=0, error_cb=ignore, user=logins.own().user,
                                 password=logins.PASSWORD))
        return self.nats

    def close(self) -> None:
        """Ends the connection."""
        if self.nats.is_connected:
            with suppress(OSError, Error):
                do(self.nats.close())

    def insist(self, subject: str, payload: bytes, call_id: str = "") -> bytes | None:
        """Repeats a request until it has an answer. `None` is a refusal."""
        while True:
            host = self.route.host
            try:
                headers = {"Nats-Msg-Id": call_id} if call_id else None
                reply = do(self.connected().request(subject, payload, ANSWER_SECONDS, headers=headers))
                code = (reply.headers or {}).get("Nats-Service-Error-Code")
                if code not in (None, "413", "507"):
                    self.lane.note(history.ERROR, reply.headers)
                if code not in ("503", "504"):
                    return None if code else bytes(reply.data)
            except (OSError, Error) as error:
                self.lane.note(history.ERROR, f"{subject} at {host}: {error!r}")
                self.route.fail(host)
            time.sleep(POLL_SECONDS)


class Stored(Adapter):
    """Publishes with an id. A subscription begins at the end, so the reader gets what came before it over HTTP."""

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.writer, self.reader = Link(lane, self.outbox.route), Link(lane, self.inbox.route)
        self.seen: set[tuple[str, str]] = set()

    def write(self, host: str) -> None:
        for message in self.outbox.messages():
            if self.writer.insist(f"{self.name}.key", message.sized(), message.body):
                self.outbox.acknowledged()
            elif message.is_forbidden:
                self.outbox.refused()

    def read(self, host: str) -> None:
        try:
            nats = self.reader.connected()
            subscription = do(nats.subscribe(f"{self.name}.>"))
            self.inbox.opened()
            earlier: set[tuple[str, str]] | None = None
            while self.inbox.stays(host):
                if not nats.is_connected:
                    raise ConnectionError("the connection has ended")
                try:
                    event = do(subscription.next_msg(POLL_SECONDS))
                except TimeoutError:
                    if earlier is None:
                        self.fill_gap(host)
                    continue
                if earlier is None:
                    earlier = self.fill_gap(host)
                found = event.data.decode(), f"{event.headers['Walser-Partition']}:{event.headers['Walser-Offset']}"
                self.inbox.identified(event.data, event.headers.get("Walser-Id"))
                if found not in earlier:
                    self.take(*found)
        finally:
            self.reader.close()

    def fill_gap(self, host: str) -> set[tuple[str, str]]:
        """Takes the newest records that the reader lacks; returns all that it has by then."""
        page = api.ask(host, f"GET topics/{self.name}/records?limit=1000&budget_ms=3000", seconds=ANSWER_SECONDS).sure()
        if page["stopped"] not in ("end", "limit"):
            raise TimeoutError(f"the search has stopped: {page['stopped']}")
        records = sorted(page["records"], key=lambda it: (it["partition"], it["offset"]))
        for found in ((it["value"], f"{it['partition']}:{it['offset']}") for it in records):
            if found not in self.seen:
                self.take(*found)
        return set(self.seen)

    def take(self, body: str, copy: str) -> None:
        """Reports an event."""
        self.seen.add((body, copy))
        self.inbox.got(body, copy)
        self.inbox.settled(body)


class Actor(Adapter):
    """One durable actor is a queue. `put` adds a message to its state, a reminder shows it to `peek`, and `drop` removes it."""

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.writer, self.reader = Link(lane, self.outbox.route), Link(lane, self.inbox.route)
        self.subject, self.drops = f"{self.name}.key", itertools.count()

    def write(self, host: str) -> None:
        for message in self.outbox.messages():
            call = json.dumps(["spoil" if message.is_forbidden else "put", message.body]).encode()
            (self.outbox.acknowledged if self.writer.insist(self.subject, call, message.body) else self.outbox.refused)()

    def read(self, host: str) -> None:
        self.inbox.opened()
        while self.inbox.stays():
            if entries := json.loads(self.reader.insist(self.subject, b'["peek", null]') or "[]"):
                for turn, body in entries:
                    self.inbox.got(body, str(turn))
                if self.reader.insist(self.subject, json.dumps(["drop", entries]).encode(), f"drop-{next(self.drops)}"):
                    for _, body in entries:
                        self.inbox.settled(body)
            self.inbox.pause()

    def serve(self, host: str) -> None:
        link = Link(self.lane, Route([host]))
        nats = link.connected()

        async def answer(call: Any) -> None:
            state = json.loads(b64decode(call.headers.get("Walser-State", "")) or '{"turn": 0, "hidden": [], "shown": []}')
            verb, argument = json.loads(call.data or '["show", null]')
            headers = {"Walser-Remind": "show 200"} if verb == "put" and not state["hidden"] else {}
            if verb in ("put", "spoil"):
                state["turn"] += 1
                state["hidden"].append([state["turn"], argument])
            elif verb == "show":
                state["hidden"], state["shown"] = [], state["shown"] + state["hidden"]
            elif verb == "drop":
                state["shown"] = [it for it in state["shown"] if it not in argument]
            if verb != "peek":
                padding = b" " * OVERSIZED_STATE_BYTES * (verb == "spoil")
                headers["Walser-Set-State"] = b64encode(json.dumps(state).encode() + padding).decode()
            await nats.publish(call.reply, json.dumps(state["shown"] if verb == "peek" else "done").encode(), headers=headers)

        do(nats.subscribe(f"{self.name}.*", "workers", answer))
        while nats.is_connected:
            time.sleep(POLL_SECONDS)
        raise ConnectionError("the connection has ended")
