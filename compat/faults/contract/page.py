"""Saves the cells of all events in docs/results/contract.json, from which docs/contract.md is rendered."""

import time
from pathlib import Path

from faults.contract import guarantees
from faults.contract.cells import EXEMPT, RIGHT, WRONG, Cell
from faults.contract.events.table import KINDS, QUICK
from faults.contract.planted import PLANTS
from faults.contract.ways.table import WAYS
from harness import install, publishing, results


def commit_of(binary: Path) -> str:
    """The commit that is checked out. A `+` marks other code than the commit's, as in docs/checks.md."""
    commit = publishing.git("rev-parse", "--short=8", "HEAD")
    changes = publishing.git("status", "--porcelain", "--", ".", ":(exclude)docs")
    is_own_build = binary.resolve() == (install.ROOT / "target" / "release" / "walser").resolve()
    mark = "" if is_own_build and not changes else "+"
    return commit + mark


def write(cells: list[Cell], commit: str) -> None:
    """Counts the cells by event and rule. Wrong ones keep the names of their ways."""
    def ways(event: str, verdict: str) -> list[list[str]]:
        return [[it.way for it in cells if (it.event, it.rule, it.verdict) == (event, rule, verdict)] for rule in guarantees.RULES]

    bugs = {it.rule: it.event.play.__doc__ or "" for it in PLANTS.values()}
    results.save("contract", {
        "run": f"The run ended on {time.strftime('%Y-%m-%d')}, at commit {commit}.",
        "quick": list(QUICK),
        "rules": [{"rule": rule, "says": text, "planted": bugs.get(rule, "–"),
                   "exemptions": sorted({it.why for it in cells if (it.rule, it.verdict) == (rule, EXEMPT)})}
                  for rule, text in guarantees.RULES.items()],
        "ways": [{"way": it.name, "client": it.client,
                  "promise": ("once" if it.is_once else "at least once") + ", in order" * it.is_ordered,
                  "forbidden": it.forbidden, "has_lifetime": it.has_lifetime} for it in WAYS.values()],
        "rows": [{"kind": kind, "event": it.name, "about": it.about, "right": list(map(len, ways(it.name, RIGHT))),
                  "wrong": ways(it.name, WRONG), "exempt": list(map(len, ways(it.name, EXEMPT)))}
                 for kind, events in KINDS.items() for it in events],
    })
