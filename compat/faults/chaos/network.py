"""The network of a run: a namespace for each node, a bridge between them, and cuts in one direction.

Owns: the namespaces, the devices and the disks, all in namespaces that only the run's processes are in. When the driver
ends, even by SIGKILL, the kernel removes its processes, devices and mounts, and nothing is left to clean up.

Every namespace knows the hardware addresses of all others, and never asks for them. A cut gives one of them an address
that nobody has. From then on its packets vanish without an error, in that direction only, as on a broken cable.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

BRIDGE, DEVICE = "wchaos-bridge", "wchaos-port"
# Where the clients are. Nodes are numbered from 1.
CLIENTS = 0
NODES_MAX = 9
INSIDE = "WCHAOS_INSIDE"
NOBODY = "02:77:63:68:ff:ff"


class Cannot(Exception):
    """This machine cannot do it; says what failed."""


def command(*words: str) -> None:
    """Runs a program of the system."""
    try:
        done = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Cannot(f"`{' '.join(words)}`: {error}") from error
    if done.returncode != 0:
        raise Cannot(f"`{' '.join(words)}` failed: {done.stdout.decode(errors='replace').strip()}")


def enter() -> None:
    """Starts this program again in namespaces of its own, unless it is there already."""
    if os.environ.get(INSIDE):
        return
    for program in ("unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            raise Cannot(f"{program} is missing; Debian has it in util-linux and iproute2")
    if os.geteuid() != 0:
        raise Cannot("it needs root, for network namespaces")
    os.environ[INSIDE] = "1"
    sys.stdout.flush()
    os.execvp("unshare", ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc",
                          sys.executable, *sys.argv])


def address(place: int) -> str:
    """The address of a node, or of the clients."""
    return f"10.87.0.{place or 100}"


def _hardware(place: int) -> str:
    return f"02:77:63:68:00:{place:02x}"


def _namespace(node: int) -> str:
    return f"wchaos-{node}"


def inside(node: int, *words: str) -> list[str]:
    """The command that runs a command in the network of a node."""
    return ["nsenter", f"--net=/run/netns/{_namespace(node)}", "--", *words]


class Network:
    """The bridge, with every node and the clients on it."""

    def __init__(self, nodes: int) -> None:
        self._places = range(nodes + 1)
        # The names of the namespaces are files here; those of the machine stay out of sight.
        Path("/run/netns").mkdir(exist_ok=True)
        command("mount", "-t", "tmpfs", "wchaos-names", "/run/netns")
        command("ip", "link", "set", "lo", "up")
        command("ip", "link", "add", BRIDGE, "address", _hardware(CLIENTS), "type", "bridge")
        command("ip", "address", "add", f"{address(CLIENTS)}/24", "dev", BRIDGE)
        command("ip", "link", "set", BRIDGE, "up")
        for node in self._places[1:]:
            command("ip", "netns", "add", _namespace(node))
            command("ip", "link", "add", f"wchaos-{node}", "type", "veth", "peer", "name", DEVICE, "address",
                    _hardware(node), "netns", _namespace(node))
            command("ip", "link", "set", f"wchaos-{node}", "master", BRIDGE, "up")
            command(*inside(node, "ip", "link", "set", "lo", "up"))
            command(*inside(node, "ip", "address", "add", f"{address(node)}/24", "dev", DEVICE))
            command(*inside(node, "ip", "link", "set", DEVICE, "up"))
        for source in self._places:
            for target in self._places:
                if source != target:
                    self.join(source, target)

    def cut(self, source: int, target: int) -> None:
        """Loses all packets from one place to another."""
        self._point(source, target, NOBODY)

    def join(self, source: int, target: int) -> None:
        """Delivers them again."""
        self._point(source, target, _hardware(target))

    @staticmethod
    def _point(source: int, target: int, hardware: str) -> None:
        words = ["ip", "neighbour", "replace", address(target), "lladdr", hardware, "nud", "permanent", "dev",
                 DEVICE if source else BRIDGE]
        command(*(inside(source, *words) if source else words))


def mount(directory: Path, mebibytes: int) -> None:
    """Mounts an empty disk of this size, in memory."""
    directory.mkdir(parents=True)
    command("mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "wchaos-disk", str(directory))


def unmount(directory: Path) -> None:
    """Removes such a disk."""
    command("umount", "--lazy", str(directory))
