"""Ties checks to the numbered statements of MQTT 3.1.1 and 5 that bind a server."""

from collections.abc import Callable
from dataclasses import dataclass

from clients.mqtt.lab import Scene

Check = Callable[[Scene], None]


@dataclass
class Case:
    """A check in one version."""

    check: Check
    version: int
    statements: list[str]


ALL: list[Case] = []


def checks(v4: str | None = None, v5: str | None = None) -> Callable[[Check], Check]:
    """Registers a check for each version that is given. The texts have the numbers of its statements."""
    def register(check: Check) -> Check:
        ALL.extend(Case(check, version, text.split()) for version, text in ((4, v4), (5, v5)) if text is not None)
        return check

    return register
