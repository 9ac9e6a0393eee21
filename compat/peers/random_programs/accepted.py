"""The accepted differences. The guide has their table, and a model may avoid or overlook only what stands there."""

import re
from pathlib import Path

PAGE = Path(__file__).resolve().parents[3] / "docs/guide/peers.md"
LISTED = set(re.findall(r"^\| `([a-z-]+)` \|", PAGE.read_text(), re.MULTILINE))


def accept(*names: str) -> None:
    """Fails unless the guide lists these differences."""
    if missing := set(names) - LISTED:
        raise RuntimeError(f"{PAGE.name} does not list {sorted(missing)}")


def is_accepted(name: str) -> bool:
    """Whether the guide lists a difference. Until it does, the programs provoke it."""
    return name in LISTED
