"""Runs README's example and the command that the quickstart prints for each protocol, on one node and on three.

`cargo xtask full quickstart` starts it. The run has a network of its own with only loopback, so the default ports are free.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2])

from clients.remoting import builds
from harness import install
from packages.guide import pages, protocols
from packages.guide.run import shim

WORK = install.RUNS / "quickstart"
COMMAND_SECONDS_MAX = 120
# Each program, and its Debian package.
PROGRAMS = {"amqp-declare-queue": "amqp-tools", "curl": "curl", "ip": "iproute2", "kcat": "kcat",
            "mosquitto_pub": "mosquitto-clients", "nc": "netcat-openbsd"}
# What the command of each protocol has to print.
EXPECTED = {"Kafka": "hello", "HTTP": "greetings", "MQTT": "received PUBACK", "AMQP 0-9-1 and 1.0": "jobs",
            "RabbitMQ's management API": '"jobs"', "STOMP": "receipt-id:sent", "NATS": "MSG news",
            "RocketMQ 5": "message_id", "RocketMQ classic": "greetings"}
EXAMPLE = re.compile(r"^(.+) at 127\.0\.0\.1:\d+, with .+:\n  (.+)$", re.MULTILINE)
# Fails if the client opens a socket to learn its address; see `harness/local_address.py`.
KNOWS_ADDRESS = """python3 -c 'from rocketmq.v5.util import misc; misc.socket = None; print(misc.Misc.get_local_ip())'"""


def provide_programs() -> None:
    """Installs the clients, under the names that the commands use."""
    for program, package in PROGRAMS.items():
        install.need(program, package)

    shutil.rmtree(WORK, ignore_errors=True)
    (WORK / "bin").mkdir(parents=True)
    mqadmin = builds.java("java5", WORK, "org.apache.rocketmq.tools.command.MQAdminStartup", *builds.SHORT_LIVED)
    shim(WORK / "bin", "mqadmin", f'exec {shlex.join(mqadmin)} "$@"')
    shim(WORK / "bin", "python3", f'exec "{protocols.python("import rocketmq")}" "$@"')


def works(title: str, command: str, expected: str) -> bool:
    """Runs a command as a user would, and prints the verdict."""
    environment = {"HOME": str(WORK), "PATH": f"{WORK / 'bin'}:{os.environ['PATH']}"}
    done = subprocess.run(["bash", "-o", "pipefail", "-c", command], cwd=WORK, env=environment, stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)

    passed = done.returncode == 0 and expected in done.stdout
    print(f"✓ {title}" if passed else f"✗ {title}: no {expected!r} from {done}", flush=True)
    return passed


def readme_example_works(nodes: int) -> bool:
    """Runs the one block of README whose output the page shows."""
    blocks = pages.blocks("README.md", (install.ROOT / "README.md").read_text(encoding="utf-8"))
    [example] = [block for block in blocks if block.output]
    return works(f"README, --nodes={nodes}", example.text, example.output.strip())


def examples_work(nodes: int) -> bool:
    """Starts a quickstart, and runs what it prints."""
    command = [str(install.WALSER), "quickstart", "--records=100", f"--nodes={nodes}"]
    with subprocess.Popen(command, cwd=WORK, stdout=subprocess.PIPE, text=True) as quickstart:
        try:
            printed = ""
            for line in quickstart.stdout or ():
                printed += line
                if line.startswith("Any Kafka client"):
                    break

            examples = dict(EXAMPLE.findall(printed))
            if examples.keys() != EXPECTED.keys():
                print(f"✗ the examples differ in {examples.keys() ^ EXPECTED.keys()}:\n{printed}")
                return False

            verdicts = [readme_example_works(nodes)]
            verdicts += [works(f"{title}, --nodes={nodes}", example, EXPECTED[title]) for title, example in examples.items()]
            return all(verdicts)
        finally:
            quickstart.send_signal(signal.SIGTERM)


def main() -> int:
    """Returns 0 if every command works."""
    if sys.argv[1:] == ["--inside"]:
        verdicts = [works("RocketMQ's client knows its address", KNOWS_ADDRESS, "127.0.0.1"), examples_work(1), examples_work(3)]
        return 0 if all(verdicts) else 1

    with install.alone("quickstart"):
        provide_programs()
        return subprocess.call([*protocols.OWN_NETWORK, sys.executable, __file__, "--inside"])


if __name__ == "__main__":
    sys.exit(main())
