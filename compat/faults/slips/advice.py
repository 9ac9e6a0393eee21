"""Runs the commands that Walser prints as advice."""

import os
import shlex
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from faults.slips.site import Site, says
from harness import brokers
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until

# Options of Mosquitto, each with whether it lets anonymous clients in.
FILES = {
    "allow_anonymous true\nmax_packet_size 268435455\nmax_inflight_messages 65535": True,
    "allow_anonymous true\nmessage_size_limit 100\nmax_packet_size 500\nmax_connections -1": True,
    "allow_anonymous true\nmax_connections 10\nlistener PORT 127.0.0.1\nmax_connections 20": True,
    "allow_anonymous false\npassword_file passwd": False,
}


def after(text: str, label: str) -> str:
    """The rest of the line with a label."""
    says(text, label)
    return text.partition(label)[2].splitlines()[0].strip()


@contextmanager
def running(site: Site, line: str) -> Iterator[None]:
    """Runs `walser start` through a shell, in place of the site's node."""
    node = site.nodes[0]
    node.stop()
    more = f"--port {node.port} --set http.listeners= --set rocketmq.listeners="
    with node.log.open("w") as log:
        node.process = subprocess.Popen(f"exec {line} {more}", shell=True, stdout=log, stderr=log)
    until("the start", lambda: node.ended() is not None or "is ready" in node.log.read_text())
    says(node.log.read_text(), "is ready")
    yield
    node.stop()


def import_mosquitto(site: Site, options: str) -> str:
    """Returns the command that the import advises."""
    file = site.work / "mosquitto.conf"
    file.write_text(f"listener PORT 127.0.0.1\n{options}\n".replace("PORT", str(site.ports["mqtt"][0])))
    (site.work / "passwd").write_text("")
    start = shlex.join([str(brokers.Broker.binary), "start", "--data-dir", str(site.nodes[0].data)])
    return f"{start} {after(site.do(f'mqtt import {file}'), 'start each node with:')}"


def mosquitto_options(site: Site) -> None:
    """A node starts with the printed options, and is as closed as Mosquitto was."""
    site.start()
    lines = {import_mosquitto(site, options): is_open for options, is_open in FILES.items()}
    for line, is_open in lines.items():
        with running(site, line), socket.create_connection(("127.0.0.1", site.ports["mqtt"][0]), PATIENCE_SECONDS) as client:
            client.sendall(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01x")
            expect(f"whether anybody gets in with {line}", client.recv(4) == b"\x20\x02\x00\x00", is_open)


def forgotten_secure(site: Site) -> None:
    """The printed options without `--secure` do not open a listener for other machines."""
    site.start()
    (site.work / "users").write_text(f"sensor:$7$101${'A' * 16}${'A' * 86}==\n")
    line = import_mosquitto(site, "listener 1883\npassword_file users").replace("--secure", "")
    site.brokers.stop()

    # In a network of its own, because it binds all addresses.
    command = ["unshare", "--map-root-user", "--net", "sh", "-c", f"ip link set lo up && exec {line}"]
    says(subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS / 4).stderr, "--secure")


def mosquitto_size(site: Site) -> None:
    """An imported size limit applies to the topics that exist and to later ones."""
    size = 2 << 20
    site.start()
    site.do("mqtt publish first message")
    with running(site, import_mosquitto(site, f"allow_anonymous true\nmessage_size_limit {size}")):
        site.do("config set mqtt.rules=later/=later")
        camera, payloads = site.device("camera", wanted="+/door")
        for name in ("early/door", "later/door"):
            camera.publish(name, bytes(size))
        until("both pictures", lambda: list(map(len, payloads)) == [size, size], PATIENCE_SECONDS / 4)


def restored_cluster(site: Site) -> None:
    """The command after a restore starts a secured cluster with its logins."""
    site.start_secured()
    site.do("topic produce salaries", "secret\n")
    bucket = site.work / "bucket"
    bucket.mkdir()
    site.login["WALSER_BACKUP_PASSWORD"] = PASSWORD
    site.do(f"backup create {bucket.as_uri()}")

    folder = site.work / "new data"
    command = [str(brokers.Broker.binary), "backup", "restore", bucket.as_uri(), "--data-dir", str(folder)]
    said = subprocess.check_output(command, text=True, env=os.environ | site.login)
    line = after(said, "\nnext ").partition(", with")[0]
    with running(site, line):
        site.login["WALSER_CA"] = str(folder / "security" / "ca.pem")
        says(site.do("topic consume salaries"), "secret")
        site.do(after(said, "\nlater ").partition(", because")[0].removeprefix(command[0]))


def new_addresses(site: Site) -> None:
    """A secured cluster on new addresses is told about `--join`, which brings all of it back."""
    site.start_secured()
    site.do("topic produce salaries", "secret\n")
    until("three voters", lambda: len(site.walser("cluster", "status")["voters"]) == 3)
    site.brokers.stop()
    for node in site.nodes:
        node.port = brokers.free_port()
        node.settings["listeners"] = f"SASL_SSL://{node.bootstrap}"
        node.join = None
        node.log.unlink()
        node.spawn()
    until("the advice", lambda: "cannot reach a majority" in site.nodes[0].log.read_text())
    says(site.nodes[0].log.read_text(), "--join and the new addresses of all", "Run: walser start --join")

    for node in site.nodes:
        node.join = site.brokers.bootstrap
    site.restart()
    says(site.do("topic consume salaries"), "secret")
