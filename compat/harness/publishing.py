"""The rules for figures in docs/benchmarks, and how a process is measured, for the benchmarks that use real clients.

A run saves all its rows in NAME.json. NAME.md is written by hand, but `refreshed` fills in its tables and its last line.
"""

import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness import install, results

REPEATS = 3
IDLE_SHARE = 0.85
PAGES = results.DOCS / "benchmarks"
# The first row is the head.
Table = list[list[str]]


def cpu_seconds(pid: int) -> float:
    """User and system time of all threads of a process."""
    return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")


def anonymous_bytes(pid: int) -> int:
    """The resident memory of a process, without the pages of files."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0]) << 10


def spread(values: Sequence[float], digits: int = 0) -> str:
    """The median, with the minimum and maximum. Empty without values."""
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f}–{max(values):,.{digits}f})" if values else ""


def is_idle() -> bool:
    """Whether the machine is idle for two seconds within a minute."""
    def ticks() -> list[int]:
        return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]

    for _ in range(30):
        before = ticks()
        time.sleep(2)
        spent = [now - then for now, then in zip(ticks(), before)]
        if spent[3] >= IDLE_SHARE * sum(spent):
            return True
    return False


def git(*words: str) -> str:
    """What git prints."""
    return subprocess.check_output(["git", *words], cwd=install.ROOT, text=True).strip()


def obstacles(binary: Path, repeats: int, is_warm: bool) -> list[str]:
    """Why a run that begins now may not be published."""
    sources = [it for it in git("ls-files", "crates/*/src/*.rs").splitlines() if "/tests" not in it]
    changes = git("status", "--porcelain", "--", ".", ":(exclude)docs/benchmarks", ":(exclude)docs/checks.md")
    rules = {
        "the tree has changes that are not committed": bool(changes),
        "the binary is older than its sources": any(
            (install.ROOT / source).stat().st_mtime > binary.stat().st_mtime for source in sources),
        "the machine is not idle": not is_idle(),
        "the peer would not be warm": not is_warm,
        "a figure needs three repeats": repeats < REPEATS,
    }
    return [rule for rule, is_broken in rules.items() if is_broken]


def circumstances(*programs: str, has_java: bool = False) -> str:
    """The day, the commit, the processor and the other programs of a run."""
    processors = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or ["unknown processor"]
    java = subprocess.check_output(["java", "--version"], text=True).splitlines()[:1] if has_java else []
    machine = "; ".join([f"{processors[0]}, {len(processors)} cores", *java, *programs])
    return f"Measured on {time.strftime('%Y-%m-%d')} at commit {git('rev-parse', '--short', 'HEAD')}. Machine: {machine}."


def refreshed(page: str, document: dict[str, Any]) -> str:
    """The page with the figures of a run. A table's head names the columns that it shows, and its first column selects the rows.

    A cell gets the medians of all selected rows, such as Walser's and the peer's.
    """
    def fill(table: re.Match[str]) -> str:
        head, rule, *lines = table[0].splitlines(keepends=True)
        key, *columns = head.strip("| \n").split(" | ")
        for name in (it.split("|")[1].strip() for it in lines):
            rows = [it for it in document["rows"] if it.get(key) == name]
            if not rows:
                raise LookupError(f"the run has no {key} {name!r}")
            cells = (" / ".join(it[column].partition(" (")[0] for it in rows if column in it) or "–" for column in columns)
            rule += f"| {' | '.join([name, *cells])} |\n"
        return head + rule

    return re.sub(r"(?m)^Measured on .*", lambda _: document["measured"], re.sub(r"(?m)(^\|.*\n)+", fill, page))


def publish(name: str, tables: list[Table], measured: str, broken: Sequence[str] = ()) -> None:
    """Saves a run and refreshes its page. If the run has broken a rule, this prints the rows instead and ends the program."""
    rows = [{column: cell for column, cell in zip(head, row, strict=True) if cell} for head, *body in tables for row in body]
    document = {"measured": measured, "cells": "median (minimum–maximum), where a figure has repeats", "rows": rows}
    if broken:
        print(results.as_json(document), flush=True)
        sys.exit(f"This run is not published: {'; '.join(broken)}.")
    (PAGES / f"{name}.json").write_text(results.as_json(document), encoding="utf-8")
    page = PAGES / f"{name}.md"
    if not page.exists():
        print(results.as_json(document), f"To publish these rows, write {page.name} with the heads and the first column of its tables.", sep="\n")
        return
    page.write_text(refreshed(page.read_text(encoding="utf-8"), document), encoding="utf-8")
