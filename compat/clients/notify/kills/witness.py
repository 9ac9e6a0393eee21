"""Makes requests for some users, records the answers, and compares them with what the broker and the channels have."""

import itertools
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from clients.notify.api import Json
from clients.notify.kills import accounting
from clients.notify.scene import LATER, REMINDER, Scene, User, is_open, new_key, request, texts
from clients.notify.servers.mailpit import body_of
from clients.notify.servers.receiver import is_signed
from harness.lab import PATIENCE_SECONDS, expect, until

CHANNELS = ["hook", "mail", "wechat"]


class Witness:
    """Each user has an address and an open stream. Any thread may make requests; each is repeated until it has an answer."""

    def __init__(self, scene: Scene, count: int) -> None:
        scene.template(text="[{{thing1}}]")
        self.scene = scene
        self.users = [scene.user(str(it)) for it in range(count)]
        self.history = accounting.History({it.id: accounting.Account() for it in self.users})
        self._numbers, self._lock = itertools.count(), threading.Lock()
        # Identifies the current time without changes of leaders.
        self._calm: object | None = object()
        for user in self.users:
            user.set_email()
        self._streams = {user.id: user.stream(node) for node, user in enumerate(self.users)}

    def consent(self, user: User, count: int = 1) -> None:
        """Gives so many credits. They are imported, because a token may give only a few in a minute."""
        for _ in range(count):
            user.app(f"POST {user.path}/consents", {"accept": [REMINDER]}, new_key())
            with self._lock:
                self.history.accounts[user.id].credits_given += 1

    def send(self, user: User, **options: Any) -> Json | None:
        """Returns the message, or None if the user has no credit. Its text is also its item and its key."""
        text, account = f"m{next(self._numbers)}", self.history.accounts[user.id]
        answer = user.try_send(text, key=text, item=text, **options)
        if answer.outcome == "409 no_consent":
            return None
        expect(f"the answer to the send of {text}", answer.outcome, "ok")
        message: Json = answer.json
        account.acknowledged[text] = message["id"]
        if options.items() >= LATER.items():
            account.far.add(text)
        return message

    def cancel(self, user: User, message: Json, by_item: bool = False) -> None:
        """Cancels one message by its id or by its item."""
        if by_item:
            answer = user.app.ask("POST cancel", {"template": REMINDER, "user": user.id, "item": message["item"]})
        else:
            answer = user.me.ask(f"DELETE messages/{message['id']}")
        account = self.history.accounts[user.id]
        if answer.outcome == "409 too_late":
            account.too_late.add(message["item"])
        else:
            expect(f"the answer to the cancel of {message['item']}", answer.outcome, "ok")
            account.cancelled.add(message["item"])

    def broadcast(self, **options: Any) -> None:
        """Sends to all who have a credit."""
        text, calm = f"b{next(self._numbers)}", self._calm
        answer = self.scene.app.ask("POST broadcasts", request(text, **options), text)
        expect(f"the answer to the broadcast of {text}", answer.outcome, "ok")
        is_disturbed = answer.is_repeated or calm is None or calm is not self._calm
        self.history.broadcasts[text] = (answer.json["sent"] + answer.json["repeated"], is_disturbed)

    @contextmanager
    def disturbance(self) -> Iterator[None]:
        """Marks a time in which leaders change."""
        self._calm = None
        yield
        self._calm = object()

    def violations(self) -> list[str]:
        """Waits until all due messages and their deliveries have ended, and applies the rules."""
        for user in self.users:
            self._collect(user)
        return accounting.violations(self.history)

    def judge(self) -> None:
        """Fails if a rule objects."""
        if found := self.violations():
            raise RuntimeError(f"{len(found)} contradictions: {'; '.join(found[:5])}")

    def _collect(self, user: User) -> None:
        def is_busy(message: Json) -> bool:
            if message["state"] == "waiting":
                return message["data"]["thing1"] not in account.far
            return message["state"] == "sent" and any(map(is_open, message["deliveries"]))

        account, outside, stream = self.history.accounts[user.id], self.scene.outside, self._streams[user.id]
        # If a wait is in vain, the rules say what is missing.
        with suppress(RuntimeError):
            until("the deliveries", lambda: not any(map(is_busy, user.export()["messages"])), 2 * PATIENCE_SECONDS)
        account.stored = [
            accounting.Stored(it["data"]["thing1"], it["id"], it["state"], {one["channel"]: one["state"] for one in it["deliveries"]})
            for it in user.export()["messages"]]
        account.credits_free, account.inbox = user.credits(), texts(user.inbox())
        with suppress(RuntimeError):
            stream.wait(len(account.inbox))
        account.stream = texts(stream.notices)
        hooks = outside.hooks.about(user.id)
        expect("whether all webhooks are signed", all(map(is_signed, hooks)), True)
        account.arrived = {
            "hook": [(it.json["data"]["data"]["thing1"], it.headers["webhook-id"]) for it in hooks],
            "mail": [(re.findall(r"\[(\w+)]", body_of(it))[0], str(it["Message-ID"])) for it in outside.mailpit.mails(user.email)],
            "wechat": [(it.json["data"]["thing1"]["value"], "") for it in outside.wechat.about(user.id)],
        }
