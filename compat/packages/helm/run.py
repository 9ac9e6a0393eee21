"""Installs the Helm chart in a real control plane, whose pods run under Podman. It needs root on Linux.

The logs are in target/checks/kubernetes/SCENARIO. docs/guide/platforms.md says which parts are stand-ins.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from clients.remoting import builds
from harness import environments, install
from harness.lab import expect, from_conda
from packages.helm import chart, control, life, machine, options, small
from packages.helm.release import Release, step
from tools.tiers import store

SCENARIOS = {"life": life.run, "options": options.run, "rendered": options.run_rendered, "small": small.run}


def install_programs(scenario: str) -> None:
    """The run itself has no network to do that."""
    chart.helm_program()
    control.programs()
    environments.activate(chart.YAML)
    if scenario in ("life", "options"):
        environments.ALL_PROTOCOLS.ready()
        builds.built("java5")
    if scenario == "options":
        from_conda(store.PIN)
        install.need("prometheus", "prometheus")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", choices=SCENARIOS)
    scenario = parser.parse_args().scenario
    work = install.RUNS / "kubernetes" / scenario
    install_programs(scenario)

    if not machine.is_inside():
        with install.alone(f"kubernetes-{scenario}"):
            shutil.rmtree(work, ignore_errors=True)
            work.mkdir(parents=True)
            try:
                return machine.run_inside()
            finally:
                shutil.rmtree(work / "disks", ignore_errors=True)

    with step("build the image, and start the control plane"):
        os.environ["PATH"] = f"{control.programs()['kubectl'].parent}:{os.environ['PATH']}"
        machine.prepare()
        machine.build_image(install.WALSER)
        # A volume in memory would count towards the limit of the small node.
        release = Release(work, (work if scenario == "small" else machine.STATE) / "disks")
    SCENARIOS[scenario](release)
    expect("the failures of the kubelet", release.kubelet.failures, [])
    errors = [line for log in work.glob("walser-?.log") for line in log.read_text().splitlines() if " ERROR " in line]
    expect("the errors that the nodes have logged", errors, [])
    return 0


if __name__ == "__main__":
    sys.exit(main())
