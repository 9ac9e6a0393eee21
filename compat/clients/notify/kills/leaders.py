"""Finds the node that leads a user's partition of `__notify`, and starts killed nodes again."""

import json
from typing import Any

from clients.notify.api import Json
from clients.notify.scene import User, new_key
from harness.lab import Lab, until


def describe(lab: Lab, *words: str) -> Any:
    """The output of a command, which is repeated while leaders change."""
    def attempt() -> Any:
        done = lab.run(*words)
        return done.returncode == 0 and json.loads(done.stdout)

    return until(f"walser {' '.join(words)}", attempt)


def leader_of(user: User) -> Any:
    """The node. The user's partition is the one that grows with each change of the user, whatever the broker's hash is."""
    def partitions() -> list[Json]:
        found: list[Json] = describe(lab, "topic", "describe", "__notify")[0]["partitions"]
        return found

    def attempt() -> Any:
        before = partitions()
        user.app(f"PUT {user.path}/contact", {"email": user.email, "openid": new_key()})
        user.set_email()
        grown = [now for now, then in zip(partitions(), before, strict=True) if now["end"] != then["end"]]
        addresses = {it["node"]: it["address"] for it in describe(lab, "cluster", "status")["nodes"]}
        return len(grown) == 1 and next((it for it in lab.nodes if it.bootstrap == addresses.get(grown[0]["leader"])), None)

    lab = user.scene.lab
    lab.brokers.settle()
    return until("the leader of the user's partition", attempt)


def revive(lab: Lab) -> None:
    """Starts the nodes that were killed, and waits until all replicas are in sync."""
    for node in lab.nodes:
        if node.process is None:
            node.start()
    lab.brokers.settle()
