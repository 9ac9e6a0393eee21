"""Measures one Walser node beside Mosquitto and RabbitMQ, and writes docs/benchmarks/mqtt.md. It needs root and micromamba."""

import argparse
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.mqtt import apps
from clients.mqtt.lab import MOSQUITTO_PIN, Lab, from_conda, start_mosquitto, until
from harness import brokers, install, publishing

WORK = install.RUNS / "mqtt-bench"
RABBITMQ_PIN = "rabbitmq-server=4.2.5"
# The title of each load, the options of the program in load/, and whether RabbitMQ takes part.
LOADS = {
    "one to one, QoS 1": ("-shape pairs -count 100", True),
    "fan-out to 1,000, QoS 0": ("-shape fan-out -count 1000 -qos 0", False),
    "fan-out to 1,000, QoS 1": ("-shape fan-out -count 1000", False),
    "fan-in from 1,000, QoS 1": ("-shape fan-in -count 1000 -window 1", False),
}
SIZES = {
    "idle connections, each with a subscription": "-shape idle -count 14000",
    "connected sessions, which return after a kill": "-shape return -count 14000",
    "retained messages": "-shape retained -count 1000000",
    "offline sessions, each with a message": "-shape sessions -count 100000",
}
# A server's port, and a function that starts it and returns its process. Only Walser can be killed and started again.
Server = tuple[int, Callable[[], int]]
Figures = dict[tuple[str, str], list[dict[str, float]]]


def walser(cleanup: ExitStack) -> Server:
    """With its defaults."""
    lab = Lab(WORK / "walser", 1, cleanup)

    def restart() -> int:
        lab.brokers.kill()
        lab.start()
        return int(lab.brokers.process.pid)

    return lab.ports[0], restart


def rabbitmq(cleanup: ExitStack) -> Server:
    """With quorum queues. All its ports are on loopback."""
    home, work, port = from_conda(RABBITMQ_PIN), WORK / "rabbitmq", brokers.free_port()
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True)
    (work / "plugins").write_text("[rabbitmq_mqtt].\n")
    (work / "rabbitmq.conf").write_text(f"listeners.tcp = none\nmqtt.listeners.tcp.1 = 127.0.0.1:{port}\n"
                                        "mqtt.durable_queue_type = quorum\nmqtt.prefetch = 256\nlog.console.level = warning\n")
    settings = {"CONFIG_FILE": work / "rabbitmq.conf", "ENABLED_PLUGINS_FILE": work / "plugins", "MNESIA_BASE": work / "data",
                "LOG_BASE": work, "NODENAME": "bench@localhost", "DIST_PORT": brokers.free_port(), "PID_FILE": work / "pid",
                "SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}"}
    environment = os.environ | {f"RABBITMQ_{name}": str(value) for name, value in settings.items()}
    environment |= {"HOME": str(work), "PATH": f"{home}/bin:{os.environ['PATH']}", "ERL_EPMD_ADDRESS": "127.0.0.1",
                    "ERL_EPMD_PORT": str(brokers.free_port())}
    log = cleanup.enter_context((work / "output").open("wb"))
    for program in ("epmd", "rabbitmq-server"):
        process = subprocess.Popen([home / "bin" / program], env=environment, stdout=log, stderr=log, start_new_session=True)
        cleanup.callback(os.killpg, process.pid, signal.SIGKILL)
    until("RabbitMQ", lambda: brokers.listening(port))
    return port, lambda: int((work / "pid").read_text())


def mosquitto(cleanup: ExitStack) -> Server:
    """Without a disk."""
    port, pid = start_mosquitto(WORK / "mosquitto", cleanup)
    return port, lambda: pid


SERVERS: dict[str, Callable[[ExitStack], Server]] = {"Walser": walser, "Mosquitto": mosquitto, "RabbitMQ": rabbitmq}


def usage(pid: int) -> tuple[float, int]:
    """The CPU seconds and the anonymous memory of a process."""
    return publishing.cpu_seconds(pid), publishing.anonymous_bytes(pid)


def measure(server: str, options: str, seconds: float) -> dict[str, float]:
    """One load on a new process."""
    with ExitStack() as cleanup:
        port, start = SERVERS[server](cleanup)
        pid = start()
        marks: list[tuple[float, int]] = []
        command = [*apps.command("load"), f"-address=127.0.0.1:{port}", f"-duration={seconds}s", *options.split()]
        load = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        for line in load.stdout or ():
            if line == "restart\n":
                pid, marks = start(), [(0.0, marks[0][1])]
                print(file=load.stdin, flush=True)
                continue
            if not line.startswith("{"):
                marks.append(usage(pid))
                continue
            figures: dict[str, float] = json.loads(line)
            count, ((cpu, memory), (cpu_after, memory_after)) = figures["count"], marks
            figures |= {"rate": count / figures["seconds"], "per_cpu": count / (cpu_after - cpu), "bytes": (memory_after - memory) / count}
            print(server, options, {name: round(value, 1) for name, value in figures.items()}, flush=True)
            return figures
    raise RuntimeError(f"the load {options} has failed on {server}")


def publish(found: Figures) -> None:
    """Saves the figures."""
    def spread(key: tuple[str, str], name: str, digits: int = 0) -> str:
        return publishing.spread([it[name] for it in found[key] if name in it], digits)

    def per_cpu(key: tuple[str, str]) -> float:
        return statistics.median(it["per_cpu"] for it in found[key])

    loads = [["load", "server", "deliveries per second", "per CPU second", "Walser to it, per CPU second", "p99 in ms"]]
    loads += [[*key, spread(key, "rate"), spread(key, "per_cpu"), f"{per_cpu((key[0], 'Walser')) / per_cpu(key):.2f}" * (key[1] != "Walser"),
               spread(key, "p99_ms", 1)] for key in found if key[0] in LOADS]
    sizes = [["what", "how many", "bytes for each", "seconds to make", "seconds to read"]]
    sizes += [[key[0], f"{found[key][0]['count']:,.0f}", spread(key, "bytes"), spread(key, "seconds", 1), spread(key, "read_seconds", 1)]
              for key in found if key[0] in SIZES]
    peers = f"Mosquitto {MOSQUITTO_PIN.partition('=')[2]}", f"RabbitMQ {RABBITMQ_PIN.partition('=')[2]}"
    publishing.publish("mqtt", [loads, sizes], publishing.circumstances(*peers))


def isolate() -> None:
    """Installs the programs, and restarts in a network that has only loopback. RabbitMQ probes a port on all addresses."""
    if "MQTT_ISOLATED" not in os.environ:
        apps.command("load")
        from_conda(MOSQUITTO_PIN)
        from_conda(RABBITMQ_PIN)
        install.need("ip", "iproute2")
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], os.environ | {"MQTT_ISOLATED": "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def main() -> None:
    """A run of all loads publishes its figures, and refuses to start if it may not."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--repeats", type=int, default=publishing.REPEATS)
    parser.add_argument("--seconds", type=float, default=4.5)
    parser.add_argument("--only", metavar="TEXT", help="only print the loads whose title and server have this text")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    isolate()
    turns = [(title, server, load) for title, (load, has_rabbitmq) in LOADS.items() for server in SERVERS if has_rabbitmq or server != "RabbitMQ"]
    turns += [(title, "Walser", load) for title, load in SIZES.items()]
    if options.only is None:
        obstacles = publishing.obstacles(brokers.Broker.binary, options.repeats, options.seconds >= 3)
        if obstacles:
            sys.exit(f"this run cannot be published: {'; '.join(obstacles)}. --only '' prints the figures")
    found: Figures = defaultdict(list)
    for title, server, load in turns * options.repeats:
        if (options.only or "") in f"{title} {server}":
            found[title, server].append(measure(server, load, options.seconds))
    if options.only is None:
        publish(found)


if __name__ == "__main__":
    main()
