"""The servers around one set of nodes, and the file of channels that names them. A server starts when it is first used."""

import json
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import Any

from clients.notify.servers import receiver, wechat
from clients.notify.servers.mailpit import Mailpit
from clients.notify.servers.relay import Relay

Channel = dict[str, Any]
PUBLIC_URL, PAGE_URL = "https://notices.school.example", "https://school.example"
# A delivery with these pauses has four attempts.
RETRIES = ["200ms"] * 3
COMMON: Channel = {"apps": ["*"], "retries": RETRIES}


class Outside:
    """`cleanup` ends all servers."""

    def __init__(self, work: Path, cleanup: ExitStack) -> None:
        self._work, self._cleanup = work, cleanup

    @cached_property
    def hooks(self) -> receiver.Receiver:
        """The receiver of all webhooks."""
        return receiver.Receiver(self._cleanup)

    @cached_property
    def wechat(self) -> wechat.WeChat:
        """The mock of WeChat."""
        return wechat.WeChat(self._cleanup)

    @cached_property
    def mailpit(self) -> Mailpit:
        """The mail server that scenarios share."""
        return Mailpit(self._work / "mailpit", self._cleanup)

    @cached_property
    def relay(self) -> Relay:
        """The scripted way to `mailpit`."""
        return Relay(self.mailpit.port, self._cleanup)

    @cached_property
    def faulty_mailpit(self) -> Mailpit:
        """A mail server for injected errors, which hit all its clients."""
        return Mailpit(self._work / "faulty-mailpit", self._cleanup)

    @cached_property
    def guarded_mailpit(self) -> Mailpit:
        """A mail server that demands STARTTLS and a login."""
        return Mailpit(self._work / "guarded-mailpit", self._cleanup, "starttls")

    @cached_property
    def smtps_mailpit(self) -> Mailpit:
        """A mail server that demands TLS from the start, and a login."""
        return Mailpit(self._work / "smtps-mailpit", self._cleanup, "tls")

    def hook_channel(self, **options: Any) -> Channel:
        """A channel to `hooks`."""
        return COMMON | {"kind": "webhook", "url": f"{self.hooks.url}/hook", "secrets": [receiver.SECRET]} | options

    def mail_channel(self, url: str, **options: Any) -> Channel:
        """A channel to a mail server."""
        return COMMON | {"kind": "mail", "url": url, "from": "School <no-reply@school.example>", "public_url": PUBLIC_URL,
                         "page_url": PAGE_URL} | options

    def wechat_channel(self, app_id: str, **options: Any) -> Channel:
        """A channel to the mock."""
        return COMMON | {"kind": "wechat", "url": self.wechat.url, "app_id": app_id, "secret": wechat.SECRET} | options

    def settings(self, channels: dict[str, Channel]) -> dict[str, str]:
        """Writes the file of channels, and returns the setting that names it."""
        path = self._work / "channels.toml"
        path.write_text("".join(f"[{name}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in channel.items())
                                for name, channel in channels.items()))
        return {"notify.channels.file": str(path)}
