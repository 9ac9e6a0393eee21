"""Starts, stops and kills the broker under test: Walser, or a real Apache Kafka to prove the harness.

Owns: the process, its log directories, its port and its log file. Both brokers get the same settings under Kafka's
key names. A broker that does not start, does not stop or (Walser) does not stop cleanly is an error, which shows the
end of its log.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import time

from harness import install
from harness.ports import free_port as free_port

# The settings that the flows need; all others keep their defaults, as for a user.
SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "1000",
    "group.consumer.min.heartbeat.interval.ms": "500",
    "group.consumer.heartbeat.interval.ms": "500",
    "num.partitions": "1",
    "auto.create.topics.enable": "true",
    "log.retention.check.interval.ms": "500",
}


class BrokerFault(Exception):
    """The broker did not start or stop as it should; the message has the end of its log."""


def listening(port):
    """Whether a server accepts connections on this port."""
    with socket.socket() as probe:
        probe.settimeout(0.5)
        return probe.connect_ex(("127.0.0.1", port)) == 0


def serving(port, host="127.0.0.1"):
    """Whether a server on this port answers a request: ApiVersions, version 0."""
    with socket.socket() as probe:
        probe.settimeout(0.5)
        try:
            probe.connect((host, port))
            probe.sendall(b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0")
            return len(probe.recv(4)) > 0
        except OSError:
            return False


class Broker:
    """One broker process; `start` after `stop` or `kill` continues with the same data."""

    name = "walser"
    title = "the broker"
    restarts = True
    # The program; `--binary` names another one.
    binary = install.WALSER
    # How many nodes it has.
    size = 1
    ready_seconds_max = 30
    stop_seconds_max = 30
    # Whether it keeps running when the process that started it is killed with its process group.
    is_apart = True

    def __init__(self, work, settings=None):
        self.work = work
        self.data = work / "data"
        # Log directories besides the first one.
        self.more_data = []
        self.log = work / "broker.log"
        self.port = free_port()
        # NAME://HOST:PORT, if it has one.
        self.second_listener = ""
        # Variables besides those of this process.
        self.variables = {}
        self.settings = dict(SETTINGS if settings is None else settings)
        self.process = None
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True, exist_ok=True)

    @property
    def bootstrap(self):
        """HOST:PORT for clients."""
        return f"127.0.0.1:{self.port}"

    def command(self):
        """The command that starts it."""
        settings = {"listeners": f"PLAINTEXT://127.0.0.1:{self.port},{self.second_listener}", **self.settings}
        log_dirs = ",".join(map(str, (self.data, *self.more_data)))
        arguments = [str(self.binary), "start", "--data-dir", log_dirs]
        for key, value in settings.items():
            arguments += ["--set", f"{key}={value}"]
        return arguments

    def prepare(self):
        """Runs before every start."""

    def spawn(self):
        """Starts the process without waiting for it."""
        self.prepare()
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=self.is_apart,
                # Each broker has a machine of its own, which keeps no marker of an earlier cluster.
                env=os.environ | {"XDG_STATE_HOME": f"{self.log}.state-{time.time_ns()}"} | self.variables,
            )

    def start(self):
        """Starts it and waits for its first answer; returns the seconds this took."""
        began = time.monotonic()
        self.spawn()
        while not serving(self.port):
            if self.process.poll() is not None:
                raise BrokerFault(f"{self.name} ended at start with code {self.process.returncode}:\n{self.tail()}")
            if time.monotonic() - began > self.ready_seconds_max:
                self.kill()
                raise BrokerFault(f"{self.name} did not answer after {self.ready_seconds_max} s:\n{self.tail()}")
            time.sleep(0.001)
        return time.monotonic() - began

    def clean_exit(self, code):
        """Whether this is the exit code of a clean stop after SIGTERM."""
        return code == 0

    def stop(self):
        """Sends SIGTERM and waits for a clean stop."""
        if self.process is None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            code = self.process.wait(timeout=self.stop_seconds_max)
        except subprocess.TimeoutExpired as error:
            self.kill()
            raise BrokerFault(f"{self.name} still ran {self.stop_seconds_max} s after SIGTERM:\n{self.tail()}") from error
        self.process = None
        if not self.clean_exit(code):
            raise BrokerFault(f"{self.name} ended with code {code} after SIGTERM:\n{self.tail()}")

    def kill(self):
        """Sends SIGKILL."""
        # Another thread may ask whether it has ended by itself.
        process, self.process = self.process, None
        if process is not None:
            process.kill()
            process.wait()

    def ended(self):
        """The exit code, if it ended by itself."""
        process = self.process
        return None if process is None else process.poll()

    def settle(self):
        """Waits until it is whole again; returns the seconds this took. A cluster has to wait."""
        return 0.0

    def each(self):
        """What is restarted, one after the other."""
        return [self]

    def leading(self):
        """What is killed."""
        return self

    def tail(self, lines=20):
        """The end of its log."""
        try:
            return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])
        except OSError:
            return "(no log)"

    def complaints(self):
        """The panics and errors in its log, each kind once with its count."""
        if not self.log.exists():
            return []
        found = {}
        with open(self.log, encoding="utf-8", errors="replace") as lines:
            for line in lines:
                if "panicked at" in line or " ERROR " in line:
                    # Lines that differ only in their time and numbers are of one kind.
                    kind = re.sub(r"\d{3,}", "N", line.partition(" ERROR ")[2] or line).strip()[:300]
                    found[kind] = found.get(kind, 0) + 1
        return [f"{count} times: {kind}" for kind, count in sorted(found.items(), key=lambda item: -item[1])]


class KafkaBroker(Broker):
    """A real Apache Kafka 4.4.0, one node, formatted on first start."""

    name = "kafka"
    # Starting a JVM takes long while many others run.
    ready_seconds_max = 180
    stop_seconds_max = 120

    def __init__(self, work, settings=None):
        super().__init__(work, settings)
        self.controller_port = free_port()
        self.properties = work / "server.properties"

    def prepare(self):
        plain, controller = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.controller_port}"
        settings = {
            "process.roles": "broker,controller",
            "node.id": "1",
            "controller.quorum.bootstrap.servers": controller,
            "listeners": f"PLAINTEXT://{plain},CONTROLLER://{controller}",
            "advertised.listeners": f"PLAINTEXT://{plain},CONTROLLER://{controller}",
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "PLAINTEXT",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "log.dirs": str(self.data),
            "offsets.topic.num.partitions": "3",
            "offsets.topic.replication.factor": "1",
            "transaction.state.log.replication.factor": "1",
            "transaction.state.log.min.isr": "1",
            "share.coordinator.state.topic.replication.factor": "1",
            "share.coordinator.state.topic.min.isr": "1",
            # By default Kafka checks retention for the first time after half a minute.
            "log.initial.task.delay.ms": "500",
            **self.settings,
        }
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        if not (self.data / "meta.properties").exists():
            done = subprocess.run(
                [*install.java("kafka.tools.StorageTool"), "format", *["--standalone"] * ("controller.quorum.voters" not in settings),
                 "-t", "AAAAAAAAQACAAAAAAAAAAQ", "-c", str(self.properties)],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=60, check=False,
            )
            if done.returncode != 0:
                raise BrokerFault(f"formatting Kafka's log directory failed:\n{done.stdout.decode(errors='replace')}")

    def command(self):
        return ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
                f"-Dlog4j2.configurationFile={install.LOG4J}", "-cp", install.classpath(), "kafka.Kafka", str(self.properties)]

    def complaints(self):
        # Kafka logs errors in normal operation, and it is not under test.
        return []

    def clean_exit(self, code):
        # The JVM ends with 128 + SIGTERM even after a clean shutdown.
        return code in (0, 128 + signal.SIGTERM)


class Elsewhere:
    """A broker that was already running (`--bootstrap`); it can be used but not restarted."""

    name = "the broker"
    restarts = False
    size = 1

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap

    def start(self):
        """Does nothing; it runs already."""
        return 0.0

    def stop(self):
        """Does nothing; it is not ours to stop."""

    kill = stop

    def ended(self):
        """Unknown."""
        return None

    def tail(self):
        """Unknown."""
        return ""

    def complaints(self):
        """Unknown."""
        return []


def kill_group(process):
    """Kills a process that leads its own session, and all processes it started."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    process.wait()


def environment():
    """The environment for workers: this one without variables that configure clients, and with UTF-8 for names on
    command lines."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("KAFKA_", "KCAT_"))}
    return {**kept, "LC_ALL": "C.UTF-8"}
