"""Checks subscription messages on one node and on three, with Mailpit, the standardwebhooks package and a mock of WeChat.

It installs what it needs. Logs are in target/checks/notify.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from harness import brokers, install
from harness.lab import Lab, Outcomes, on_walser

sys.path.insert(
    1, str(next(install.python_tool("notify-python", HERE / "requirements.txt").ready().glob("lib/python*/site-packages")))
)

from clients.notify import plan, scene
from clients.notify.kills import planted
from clients.notify.servers.outside import Outside

WORK = install.RUNS / "notify"
OUTCOMES = Outcomes("")


def run(stage: plan.Stage, cases: list[plan.Case], size: int, seed: int) -> None:
    """Starts the nodes and servers of a stage, and runs its scenarios."""
    def on_nodes(lab: Lab) -> None:
        def play(case: plan.Case) -> None:
            OUTCOMES.attempt(" ".join(case.names[-2:]), size, partial(scene.play, case.check, lab, outside, seed))

        lab.work.mkdir(parents=True, exist_ok=True)
        outside = Outside(lab.work, lab.cleanup)
        stage.start(lab, outside)
        with ThreadPoolExecutor(stage.threads) as pool:
            list(pool.map(play, cases))

    new_lab = partial(Lab, WORK / f"{stage.name}-{size}", size, protocols=[])
    OUTCOMES.attempt(f"nodes of {stage.name}", size, partial(on_walser, new_lab, on_nodes), is_quiet=True)


def main() -> None:
    """Exits with 1 if a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"{', '.join(plan.PARTS)}, or names of files or scenarios; before --nodes")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", help="the default is both, and 3 with --quick")
    parser.add_argument("--quick", action="store_true", help="only a mail, a webhook and one kill, for CI")
    parser.add_argument("--seed", type=int, default=1, help="chooses the requests and the kills of the random load")
    options = parser.parse_args()
    if options.quick and options.parts:
        parser.error("--quick takes no parts")
    cases, names = plan.cases(), {"quick"} if options.quick else set(options.parts or plan.PARTS)
    if unknown := names - {name for it in cases for name in it.names}:
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    brokers.Broker.binary = options.binary.resolve()
    chosen = [it for it in cases if names & set(it.names)]
    print(f"the rules find all {planted.check()} planted faults", flush=True)
    with install.alone("notify"):
        for size in options.nodes or ([3] if options.quick else [1, 3]):
            for stage in dict.fromkeys(it.stage for it in chosen):
                run(stage, [it for it in chosen if it.stage == stage], size, options.seed)
    failed = [f"{name} (nodes={size})" for (name, size), outcome in OUTCOMES.found.items() if outcome]
    print(f"failed: {', '.join(failed)}" if failed else "all passed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
