"""One container of a pod under Podman, with the user, the limits and the mounts that its manifest asks for."""

import itertools
import re
import subprocess
from pathlib import Path

from packages.helm import machine
from packages.helm.chart import Json, expand, output_of
from packages.helm.machine import PODMAN, STATE

UNITS = {"": 1, "m": 1e-3, "M": 10**6, "G": 10**9, "Mi": 2**20, "Gi": 2**30}

_numbers = itertools.count(1)


def quantity(text: str) -> float:
    match = re.fullmatch(r"([\d.]+)(\w*)", text)
    assert match, text
    return float(match[1]) * UNITS[match[2]]


def security_options(pod: Json, spec: Json) -> list[str]:
    user = pod["spec"]["securityContext"]
    own = spec["securityContext"]
    options = [f"--user={user['runAsUser']}:{user['runAsGroup']}", *(f"--cap-drop={it}" for it in own["capabilities"]["drop"])]
    if own["readOnlyRootFilesystem"]:
        options += ["--read-only", "--read-only-tmpfs=false"]
    if not own["allowPrivilegeEscalation"]:
        options.append("--security-opt=no-new-privileges")
    return options


def limit_options(spec: Json) -> list[str]:
    limits = spec["resources"].get("limits", {})
    options = []
    if "memory" in limits:
        options += [f"--{name}={int(quantity(limits['memory']))}" for name in ("memory", "memory-swap")]
    if "cpu" in limits:
        options.append(f"--cpus={quantity(limits['cpu'])}")
    return options


class Container:
    """It runs from its construction on. `volumes` has a folder for each volume of the pod."""

    def __init__(self, pod: Json, spec: Json, *, network: str, variables: dict[str, str], volumes: dict[str, Path],
                 log: Path) -> None:
        self.name = f"{pod['metadata']['name']}-{next(_numbers)}"
        mounts = [f"--volume={volumes[it['name']]}:{it['mountPath']}:{'ro' if it.get('readOnly') else 'rw'}"
                  for it in spec["volumeMounts"]]
        command = [*PODMAN, "run", "--rm", "--pull=never", f"--name={self.name}", f"--network=ns:{network}", "--no-hosts",
                   "--image-volume=ignore", f"--cgroup-parent=/{machine.group()}",
                   f"--volume={STATE}/resolv.conf:/etc/resolv.conf:ro",
                   *security_options(pod, spec), *limit_options(spec), *mounts,
                   *(f"--env={name}={value}" for name, value in variables.items()),
                   spec["image"], *(expand(it, variables) for it in spec["args"])]
        with open(log, "ab") as file:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    def is_running(self) -> bool:
        return self.process.poll() is None

    def command(self, *words: str) -> list[str]:
        """What runs a program in this container."""
        return [*PODMAN, "exec", self.name, *words]

    def signal(self, name: str) -> None:
        """Does nothing if the container has ended."""
        subprocess.run([*PODMAN, "kill", f"--signal={name}", self.name], capture_output=True, check=False)

    def process_id(self) -> int:
        return int(output_of(*PODMAN, "inspect", "--format={{.State.Pid}}", self.name))
