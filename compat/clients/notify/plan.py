"""Which scenario runs on which nodes, and with which channels."""

import importlib
from collections.abc import Callable
from dataclasses import dataclass

from clients.notify import scene
from clients.notify.servers import mailpit, receiver
from clients.notify.servers.outside import Channel, Outside
from harness.lab import Lab


@dataclass(frozen=True)
class Stage:
    """Nodes that scenarios share. `threads` scenarios run at a time."""

    name: str
    start: Callable[[Lab, Outside], object]
    threads: int = 4


@dataclass(frozen=True)
class Case:
    """One scenario."""

    module: str
    check: scene.Check
    stage: Stage


def start_secured(lab: Lab, outside: Outside) -> None:
    """Nodes with a login. The channel `private` lists one application."""
    channels = {"hook": outside.hook_channel(), "private": outside.hook_channel(apps=["listed-application"]),
                "mail": outside.mail_channel(outside.mailpit.url)}
    for node in lab.nodes:
        # The delay grows with each failed login, and all scenarios come from one address.
        node.settings |= outside.settings(channels) | {"connection.failed.authentication.delay.ms": "0"}
    lab.start_secured()


def start_with_channels(lab: Lab, outside: Outside) -> None:
    """Nodes with a channel for each case. A scenario that could disturb a channel has its own."""
    guarded, smtps = outside.guarded_mailpit, outside.smtps_mailpit
    login: Channel = {"user": mailpit.USER, "password": mailpit.PASSWORD}
    trust: Channel = {"ca_file": str(guarded.work / "ca.pem")}
    lab.start(outside.settings({
        "hook": outside.hook_channel(),
        "hook-rotating": outside.hook_channel(secrets=[receiver.NEXT_SECRET, receiver.SECRET]),
        "hook-gone": outside.hook_channel(),
        "hook-hasty": outside.hook_channel(timeout="1s"),
        "hook-patient": outside.hook_channel(retries=["1s"] * 10),
        "hook-hanging": outside.hook_channel(parallel=2, timeout="5m"),
        "mail": outside.mail_channel(outside.relay.url),
        "mail-faulty": outside.mail_channel(outside.faulty_mailpit.url, retries=["1s"] * 10),
        "mail-guarded": outside.mail_channel(guarded.url, **login, **trust),
        "mail-wrong-password": outside.mail_channel(guarded.url, **login | {"password": "wrong"}, **trust),
        "mail-untrusted": outside.mail_channel(guarded.url, **login, ca_file=str(smtps.work / "ca.pem")),
        "mail-smtps": outside.mail_channel(smtps.url, **login, ca_file=str(smtps.work / "ca.pem")),
        "wechat": outside.wechat_channel("shared", state="trial", lang="en_US"),
        "wechat-tokens": outside.wechat_channel("tokens"),
        "wechat-hasty": outside.wechat_channel("hasty", timeout="2s"),
    }))


def start_for_kills(lab: Lab, outside: Outside) -> None:
    """The short timeout lets a new leader give up a dead node's attempts soon."""
    pace: Channel = {"timeout": "3s", "retries": ["200ms"] * 3 + ["2s"] * 7}
    lab.start(outside.settings({"hook": outside.hook_channel(**pace), "mail": outside.mail_channel(outside.relay.url, **pace),
                                "wechat": outside.wechat_channel("shared", **pace)}))


PLAIN = Stage("plain", lambda lab, _: lab.start())
SECURED = Stage("rights", start_secured)
CHANNELS = Stage("channels", start_with_channels, 6)
KILLS = Stage("kills", start_for_kills, 1)
# Without a stage, each scenario of the file gets nodes of its own, and starts them.
MODULES = {
    **{f"requirements.{it}": PLAIN for it in ("templates", "consent", "sending", "cancelling", "inbox", "audit", "commands")},
    "requirements.settings": None,
    "requirements.operating": None,
    "rights": SECURED,
    **{f"channels.{it}": CHANNELS for it in ("webhooks", "mail", "wechat", "deliveries")},
    **{f"kills.{it}": KILLS for it in ("canary", "steps", "load")},
    "quick": Stage("quick", start_for_kills),
}


def cases() -> list[Case]:
    """All scenarios. Importing a file registers its scenarios."""
    for module in MODULES:
        importlib.import_module(f"clients.notify.{module}")
    return [Case(module, it, stage or Stage(it.__name__, lambda _lab, _outside: None))
            for module, stage in MODULES.items() for it in scene.ALL if it.__module__ == f"clients.notify.{module}"]
