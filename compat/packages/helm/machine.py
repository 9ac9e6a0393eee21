"""The machine of a run: its own namespaces, a bridge for the pods, and Podman with the image of packaging/Dockerfile.

The run has its own network, processes and mounts, so the kernel removes all of them at its end. Only control groups
outlast it, and the process outside removes those.
"""

import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from contextlib import suppress
from pathlib import Path

from harness import install
from packages.helm.chart import output_of

# Set within the namespaces, to the name of the run's control group.
GROUP_VARIABLE = "KUBERNETES_CHECK_GROUP"
GROUPS = Path("/sys/fs/cgroup")
BRIDGE = "pods"
# The address of the machine itself, of its DNS server, and of all its nodes.
HOST = "10.88.0.1"
POD_NETWORK = "10.88.0.0/16"
# In memory, and hidden from other processes.
STATE = Path("/var/lib/run")
# Debian's crun does not support a machine that has both versions of control groups.
PODMAN = ["podman", "--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=none"]
PROGRAMS = {"podman": "podman", "runc": "runc", "ip": "iproute2", "iptables": "iptables", "strip": "binutils", "openssl": "openssl"}

_pod_numbers = itertools.count(2)


def is_inside() -> bool:
    return GROUP_VARIABLE in os.environ


def group() -> str:
    return os.environ[GROUP_VARIABLE]


def run_inside() -> int:
    """Runs this program again in namespaces of its own, and returns its exit code."""
    for program, package in PROGRAMS.items():
        install.need(program, package)

    name = f"walser-check-{os.getpid()}"
    variables = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")} | {GROUP_VARIABLE: name}
    command = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", sys.executable, *sys.argv]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return subprocess.run(command, env=variables, check=False).returncode
    finally:
        remove_groups(name)


def remove_groups(name: str) -> None:
    """A group is busy until the kernel has ended its processes."""
    for _ in range(100):
        roots = [*GROUPS.glob(name), *GROUPS.glob(f"*/{name}")]
        if not roots:
            return
        for root in roots:
            for folder, _folders, _files in os.walk(root, topdown=False):
                with suppress(OSError):
                    os.rmdir(folder)
        time.sleep(0.1)
    raise RuntimeError(f"the control group {name} is still in use")


def prepare() -> None:
    """Hides the machine's own state of Podman, and makes the network."""
    for folder in ("/run", "/var/lib", "/dev/shm"):
        output_of("mount", "-t", "tmpfs", "walser-check", folder)
    STATE.mkdir()

    (STATE / "resolv.conf").write_text(f"nameserver {HOST}\n")
    resolver = Path("/etc/resolv.conf").resolve()
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    output_of("mount", "--bind", STATE / "resolv.conf", resolver)

    ip("link set lo up")
    ip(f"link add {BRIDGE} address 02:77:6b:38:00:01 type bridge")
    ip(f"address add {HOST}/16 dev {BRIDGE}")
    ip(f"link set {BRIDGE} up")
    # A packet for a Service needs a route before kube-proxy's rules see it.
    ip(f"route add default dev {BRIDGE}")


def ip(line: str) -> None:
    output_of("ip", *line.split())


def build_image(binary: Path) -> None:
    """Builds `walser:VERSION`. A binary that is not static gets its libraries."""
    root = STATE / "context" / "rootfs"
    (root / "var/lib/walser").mkdir(parents=True)
    output_of("strip", "-o", root / "walser", binary)
    libraries = subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout
    for library in re.findall(r"(/\S+) \(0x", libraries):
        copy = root / library.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)

    version = tomllib.loads((install.ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    output_of(*PODMAN, "build", "--network=none", "--pull=never", f"--file={install.ROOT}/packaging/Dockerfile",
              f"--tag=walser:{version}", root.parent)


class PodNetwork:
    """A network namespace on the bridge. No address is used twice."""

    def __init__(self) -> None:
        number = next(_pod_numbers)
        self.name = f"pod{number}"
        self.address = f"10.88.{number // 250}.{number % 250 + 2}"
        self.path = f"/run/netns/{self.name}"

        ip(f"netns add {self.name}")
        ip(f"link add {self.name} type veth peer name eth0 netns {self.name}")
        ip(f"link set {self.name} master {BRIDGE} up")
        for line in ("link set lo up", f"address add {self.address}/16 dev eth0", "link set eth0 up",
                     f"route add default via {HOST}"):
            ip(f"-n {self.name} {line}")

    def remove(self) -> None:
        ip(f"link delete {self.name}")
        ip(f"netns delete {self.name}")


def share_port(port: int) -> None:
    """Lets pods reach a server on loopback at the machine's address."""
    Path(f"/proc/sys/net/ipv4/conf/{BRIDGE}/route_localnet").write_text("1")
    output_of("iptables", "-t", "nat", "-A", "PREROUTING", "-d", HOST, "-p", "tcp", "--dport", str(port), "-j", "DNAT",
              "--to-destination", "127.0.0.1")
