"""Checks the schema registry on one node and on three, with the clients of Python, Node and Go.

It installs what it needs. Logs are in target/checks/schemas.
"""

import argparse
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from harness import brokers, install
from harness.lab import Lab, Outcomes, on_walser

sys.path.insert(
    1, str(next(install.python_tool("schemas-python", HERE / "requirements.txt").ready().glob("lib/python*/site-packages")))
)

from clients.schemas.scene import SCENARIOS, Check, Scene

# The files of a stage share their nodes. The second number says how many scenarios run at once.
STAGES = {"plain": (("serializers", "admin", "validation", "decoding", "others"), 4), "alone": (("modes",), 1),
          "secured": (("rights",), 1), "https": (("commands",), 1), "kills": (("kills",), 1)}
SHORT = ("serializers", "admin", "validation", "decoding")
OUTCOMES = Outcomes("")


def play(check: Check, lab: Lab, cleanup: ExitStack) -> None:
    """Runs a scenario. Its failure names the line, whatever a client has raised."""
    try:
        check(Scene(lab, check.__name__, cleanup))
    except Exception as error:
        place = [it for it in traceback.extract_tb(error.__traceback__) if Path(it.filename).stem == check.__module__.rpartition(".")[2]][-1]
        cause = str(error) if isinstance(error, (RuntimeError, install.CannotInstall)) else f"{error!r} {error}"
        raise RuntimeError(f"{cause} ({Path(place.filename).name}:{place.lineno})") from error


def run(stage: str, checks: list[Check], size: int) -> None:
    """Starts the nodes of a stage, and runs its scenarios."""
    def on_nodes(lab: Lab) -> None:
        for node in lab.nodes:
            # The delay grows with each failed login, and all scenarios come from one address.
            node.settings |= {"connection.failed.authentication.delay.ms": "0", "offsets.topic.num.partitions": "3",
                              "transaction.state.log.num.partitions": "3"}
            if stage == "https":
                node.settings["http.listeners"] = f"https://{node.settings['http.listeners']}"
        if stage in ("secured", "https"):
            lab.start_secured()
        else:
            lab.start()
        with ThreadPoolExecutor(STAGES[stage][1]) as pool:
            list(pool.map(lambda it: OUTCOMES.attempt(f"{it.__module__} {it.__name__}", size, partial(play, it, lab)), checks))

    new_lab = partial(Lab, install.RUNS / "schemas" / f"{stage}-{size}", size, protocols=[])
    OUTCOMES.attempt(f"nodes of {stage}", size, partial(on_walser, new_lab, on_nodes), is_quiet=True)


def main() -> None:
    """Exits with 1 if a check fails."""
    files = [file for names, _ in STAGES.values() for file in names]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", help="the default is both, and 3 with --short")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--only", nargs="+", metavar="NAME", help=f"{', '.join(files)}, or names of scenarios")
    choice.add_argument("--short", action="store_true", help="only the Python client, without logins and kills, for CI")
    options = parser.parse_args()
    for file in files:
        import_module(f"clients.schemas.{file}")
    names = set(SHORT if options.short else options.only or files)
    if unknown := names - {*files, *(it.__name__ for it in SCENARIOS)}:
        parser.error(f"unknown names: {', '.join(sorted(unknown))}")
    brokers.Broker.binary = options.binary.resolve()
    chosen = [it for it in SCENARIOS if names & {it.__module__.rpartition(".")[2], it.__name__}]
    with install.alone("schemas"):
        for size in options.nodes or ([3] if options.short else [1, 3]):
            for stage, (members, _) in STAGES.items():
                if checks := [it for it in chosen if it.__module__.rpartition(".")[2] in members]:
                    run(stage, checks, size)
    failed = [f"{name} (nodes={size})" for (name, size), outcome in OUTCOMES.found.items() if outcome]
    print(f"failed: {', '.join(failed)}" if failed else "all passed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
