"""The rules for figures in docs/benchmarks, for the benchmarks that use real clients."""

import re
import subprocess
import time
from pathlib import Path

from harness import install

REPEATS = 3
IDLE_SHARE = 0.85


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
    sources = git("ls-files", "crates/*/src/*.rs", ":(exclude)*/tests*").splitlines()
    changes = git("status", "--porcelain", "--", ".", ":(exclude)docs/benchmarks")
    rules = {
        "the tree has changes that are not committed": bool(changes),
        "the binary is older than its sources": any(
            (install.ROOT / source).stat().st_mtime > binary.stat().st_mtime for source in sources),
        "the machine is not idle": not is_idle(),
        "the peer would not be warm": not is_warm,
        "a figure needs three repeats": repeats < REPEATS,
    }
    return [rule for rule, is_broken in rules.items() if is_broken]


def circumstances() -> str:
    """The day, the commit, the processor and the Java of a run."""
    processors = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or ["unknown processor"]
    java = subprocess.check_output(["java", "--version"], text=True).splitlines()[0]
    return (f"Measured on {time.strftime('%Y-%m-%d')} at commit {git('rev-parse', '--short', 'HEAD')}. "
            f"Machine: {processors[0]}, {len(processors)} cores, shared with the client; {java}.")
