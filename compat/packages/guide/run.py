"""Runs the commands of the guide as a reader would; `cargo xtask guide` runs it.

Each page has its own empty directory, and the programs it has started are stopped at its end. On the PATH are the
programs that a reader has: the release binary, Python and Node with their clients, kcat, Kafka's tools. A free port
replaces 9092, so that other programs on the machine cannot interfere. `protocols.py` does the same for the other protocols.
`source.py` and `servers.py` start Kafka, PostgreSQL and S3 for the pages that name their ports.

Uses only Python's standard library, because it installs the clients itself.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import TextIO

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from packages.guide import pages, protocols, servers, source  # noqa: E402
from harness import brokers, install  # noqa: E402

WORK = install.RUNS / "guide"
GUIDE = install.ROOT / "docs" / "guide"
# These pages come first, in reading order.
FIRST = ["install.md", "first-five-minutes.md", "operating.md"]
COMMAND_SECONDS_MAX = 300
START_SECONDS_MAX = 120
ADDRESS = "127.0.0.1:9092"
HTTP_ADDRESS = "127.0.0.1:9644"

KAFKA_TOOLS = {
    "kafka-topics.sh": "org.apache.kafka.tools.TopicCommand",
    "kafka-configs.sh": "org.apache.kafka.tools.ConfigCommand",
    "kafka-console-consumer.sh": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "kafka-console-producer.sh": "org.apache.kafka.tools.ConsoleProducer",
    "kafka-consumer-groups.sh": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-get-offsets.sh": "org.apache.kafka.tools.GetOffsetShell",
}


class Failed(Exception):
    """A command did not do what the page says."""


def shim(directory, name, text):
    """Puts a program on the reader's PATH."""
    path = directory / name
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def programs(directory):
    """Provides the programs that the pages use, under the names they use."""
    directory.mkdir(parents=True)
    (directory / "walser").symlink_to(install.WALSER)
    shim(directory, "python3", f'exec "{install.PYTHON}" "$@"')
    # A reader runs cargo in the checkout.
    cargo = shutil.which("cargo")
    shim(directory, "cargo", f'cd "{install.ROOT}" && exec "{cargo}" "$@"')
    for name, main_class in KAFKA_TOOLS.items():
        command = " ".join(f'"{part}"' for part in install.java(main_class))
        shim(directory, name, f'exec {command} "$@"')


class Page:
    """One page while it is run."""

    def __init__(self, name, text):
        self.name = name
        self.blocks = pages.blocks(name, text)
        self.directory = WORK / name.removesuffix(".md")
        self.running = []
        self.starting = []
        # Blocks that only set variables. They hold for the rest of the page, as in a terminal.
        self.exports = ""
        self.port = brokers.free_port()
        # Pages that do not name the HTTP port may start several brokers.
        self.http = f"127.0.0.1:{brokers.free_port() if any(HTTP_ADDRESS in it.text for it in self.blocks) else 0}"
        self.commands = "".join(it.text for it in self.blocks if it.not_run is None)
        self.ports = protocols.Ports(self.commands)
        self.credentials: dict[str, str] = {}
        self.isolated = protocols.needs_own_network(self.commands)

    def environment(self):
        """The reader's environment, with the port that replaces 9092."""
        own = {name: value for name, value in os.environ.items() if not name.startswith(("WALSER_", "AWS_", "PG"))}
        return {
            **own,
            **self.ports.settings,
            **self.credentials,
            # RocketMQ's client writes its logs there.
            **({"HOME": str(self.directory)} if self.isolated else {}),
            "PATH": f"{WORK / 'bin'}:{os.environ['PATH']}",
            "NODE_PATH": str(install.KAFKAJS.directory / "node_modules"),
            "KAFKAJS_NO_PARTITIONER_WARNING": "1",
            "NO_COLOR": "1",
            "WALSER_HTTP_LISTENERS": self.http,
            "WALSER_LISTENERS": f"PLAINTEXT://127.0.0.1:{self.port}",
            "WALSER_BOOTSTRAP_SERVER": f"127.0.0.1:{self.port}",
        }

    def run(self):
        """Runs the page; returns the number of commands."""
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        ran = 0
        with source.provided(self.commands, self.directory) as ports, servers.provided(self.commands, self.directory) as access:
            self.ports.free |= ports | access.ports
            self.credentials = access.variables
            try:
                for block in self.blocks:
                    if block.not_run is None:
                        self.one(block)
                        ran += 1
            finally:
                self.stop()
        return ran

    def command(self, block):
        """The command line for a block."""
        text = self.ports.replace(block.text).replace(ADDRESS, f"127.0.0.1:{self.port}").replace(HTTP_ADDRESS, self.http)
        if block.kind == "sh":
            if all(line.startswith("export ") for line in text.splitlines()):
                self.exports += text
            return ["bash", "-euo", "pipefail", "-c", self.exports + text]
        if block.kind == "python":
            return [str(protocols.python(text)), "-c", text]
        if block.kind == "java":
            (self.directory / "Example.java").write_text(text)
            return ["java", *install.JVM_OPTIONS, f"-Duser.home={self.directory}", "-cp", protocols.classpath(), "Example.java"]
        # A reader saves it beside what npm has installed. `import` does not look into NODE_PATH.
        (self.directory / "example.js").write_text(text)
        modules = self.directory / "node_modules"
        if not modules.exists():
            modules.symlink_to(self.environment()["NODE_PATH"])
        return ["node", "example.js"]

    def one(self, block):
        """Runs one block and compares its output with the page."""
        if block.kind in ("stop", "kill"):
            self.end(block)
            return
        command = self.command(block)
        if block.runs_on:
            self.start(block, command)
            return
        try:
            done = subprocess.run(
                command, cwd=self.directory, env=self.environment(), stdin=subprocess.DEVNULL, capture_output=True,
                text=True, timeout=COMMAND_SECONDS_MAX, check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise Failed(f"{block.where}: not done after {COMMAND_SECONDS_MAX} s") from error
        if done.returncode != block.exit_code:
            raise Failed(f"{block.where}: ended with {done.returncode}, not {block.exit_code}\n"
                         f"{block.text}{done.stdout}{done.stderr}")
        printed = self.ports.restore(done.stdout).replace(f"127.0.0.1:{self.port}", ADDRESS)
        if block.output is not None and not pages.same(block.output, printed):
            raise Failed(f"{block.where}: it printed\n{printed}and the page shows\n{block.output}{done.stderr}")

    def start(self, block, command):
        """Starts a block that keeps running, and waits until it is ready."""
        log = open(self.directory / f"line-{block.line}.log", "w+", encoding="utf-8")
        process = subprocess.Popen(
            command, cwd=self.directory, env=self.environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            start_new_session=True,
        )
        self.running.append((process, log))
        self.starting.append((block, process, log))
        while self.starting and not block.waits:
            self.until_ready(*self.starting.pop())

    def until_ready(self, block: pages.Block, process: subprocess.Popen[bytes], log: TextIO) -> None:
        """Waits for a block that keeps running."""
        deadline = time.monotonic() + START_SECONDS_MAX
        # A broker listens before it has joined others or written its certificates. Then it says what to do next.
        slow = "--join" in block.text or "--secure" in block.text or not self.http.endswith(":0")
        # The page's port says nothing about a second broker.
        slow = slow or bool((self.ports.settings or len(self.running) > 1) and "walser start" in block.text)
        while not brokers.listening(self.port) or (slow and "\nnext " not in Path(log.name).read_text("utf-8")):
            if process.poll() is not None or time.monotonic() > deadline:
                log.seek(0)
                raise Failed(f"{block.where}: nothing listens on the port\n{block.text}{log.read()}")
            time.sleep(0.05)

    def end(self, block: pages.Block) -> None:
        """Stops or kills the broker with a data directory."""
        option = f"--data-dir {block.text} "
        # The script is the last argument. The option may stand at the end of a line.
        found = [it for it, _ in self.running if it.poll() is None and option in it.args[-1].replace("\n", " ")]
        if len(found) != 1:
            raise Failed(f"{block.where}: {len(found)} brokers run with {option}")
        os.killpg(found[0].pid, signal.SIGINT if block.kind == "stop" else signal.SIGKILL)
        found[0].wait(START_SECONDS_MAX)

    def stop(self):
        """Stops what still runs, as Ctrl-C does."""
        for process, log in reversed(self.running):
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
                try:
                    process.wait(30)
                except subprocess.TimeoutExpired:
                    os.killpg(process.pid, signal.SIGKILL)
                    process.wait()
            log.close()
        self.running.clear()


def read():
    """All pages, in order."""
    names = sorted(path.name for path in GUIDE.glob("*.md"))
    names.sort(key=lambda name: FIRST.index(name) if name in FIRST else len(FIRST))
    return [Page(name, (GUIDE / name).read_text()) for name in names]


def passes(page: Page) -> bool:
    """Runs a page and prints its outcome."""
    started = time.monotonic()
    try:
        print(f"guide {page.name}: {page.run()} blocks ran ({time.monotonic() - started:.0f} s)", flush=True)
    except Failed as error:
        print(error, flush=True)
        return False
    return True


def passes_isolated(page: Page) -> bool:
    """The same in a network that has only loopback."""
    return subprocess.call([*protocols.OWN_NETWORK, sys.executable, __file__, "--inside", page.name]) == 0


def main():
    """Runs the pages asked for; returns the exit code."""
    parser = argparse.ArgumentParser(prog="cargo xtask guide", description="Runs the commands of docs/guide.")
    parser.add_argument("page", nargs="*", help="only these pages")
    parser.add_argument("--list", action="store_true", help="list the pages and what is not run, and stop")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    try:
        found = [page for page in read() if not chosen.page or page.name in chosen.page]
    except pages.BadPage as error:
        print(error)
        return 1
    if chosen.inside:
        return 0 if all(passes(page) for page in found) else 1
    # A page whose commands are all marked as not run checks nothing.
    checked = {page.name for page in found if chosen.list or any(block.not_run is None for block in page.blocks)}
    if not checked or set(chosen.page) - checked:
        parser.error(f"no page with commands to run: {', '.join(sorted(set(chosen.page) - checked))}; --list names all")
    if not chosen.list:
        try:
            install.everything(["kcat", "kafkajs", "kafka-tools"])
            install.need("curl", "curl")
            install.need("mosquitto_pub", "mosquitto-clients")
            install.need("openssl", "openssl")
            for page in found:
                protocols.prepare(page.blocks)
                servers.prepare(page.commands)
                if page.isolated:
                    install.need("ip", "iproute2")
        except install.CannotInstall as error:
            print(error)
            return 1
        shutil.rmtree(WORK, ignore_errors=True)
        programs(WORK / "bin")
    failed = False
    for page in found:
        runnable = sum(block.not_run is None for block in page.blocks)
        if not page.blocks:
            continue
        if chosen.list:
            print(f"guide {page.name}: {runnable} blocks to run")
        elif not (passes_isolated if page.isolated else passes)(page):
            failed = True
        for block in page.blocks:
            if block.not_run is not None:
                print(f"    not run: {block.where}: {block.not_run}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
