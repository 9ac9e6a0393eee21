"""Users, tokens and terminals."""

import json
import os
import pty
import socket
import ssl
import subprocess
import time

from faults.slips.site import Site, says
from harness import brokers
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until


def forgotten_login(site: Site) -> None:
    """A secured node refuses a start without logins, also without its folder `security`."""
    site.start_secured()
    site.brokers.stop()
    for node in site.nodes:
        del node.settings["listeners"]
        node.join = None
        node.settings["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        (node.data / "security").rename(node.work / "security")
        done = subprocess.run(node.command(), capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS / 4)
        says(done.stderr, "is secured", "--secure", "--insecure")


def deleted_user(site: Site) -> None:
    """Deleting a user names what it drops and what stays, and a new user with its name inherits nothing."""
    site.start_secured()
    site.do("topic create later --config delivery.delay=true")
    site.user("kim", "--all --topic '*'")
    site.do("topic produce later --header walser-deliver-after=3600000", "wake\n")
    site.channel("kim").queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
    device, _ = site.device("lamp", "kim", "home/#")
    device.disconnect()
    site.device("switch")[0].publish("home/lamp", b"on", qos=1).wait_for_publish()

    says(site.do("user delete kim --yes"), "allow User:kim all on topic *", "delayed messages in topic later",
         "dead-letter exchange of queue 'work'", "mqtt-session 'lamp'")
    assert "inherits" not in str(site.do("user create kim")), "the new user has the old ACLs"

    site.do("acl allow '*' --read --topic later")
    site.do("acl allow kim --write --topic later")
    site.do("acl deny kim --read --topic later")
    says(site.do("acl remove kim"), "these denials stay")
    says(site.attempt("acl test kim read later").stdout, "no: deny")


def erased_user(site: Site) -> None:
    """An erasure ends the user's tokens, and no others."""
    def token(user: str) -> str:
        return str(site.walser("notify", "token", "school", user)["token"])

    def switch(secret: str) -> int:
        return site.call("PUT", "notify/me/switch", {"enabled": False}, secret)[0]

    site.start()
    template = site.work / "template.json"
    template.write_text(json.dumps({"title": "Class begins", "fields": [{"name": "thing1", "label": "Course"}]}))
    site.do(f"notify template put school class {template}")
    other = token("bob")
    for _ in range(2):
        own = token("ada")
        expect("the status with a new token", switch(own), 204)
        site.do("notify user erase school ada --yes")
        expect("the status after the erasure", switch(own), 401)

    site.restart()
    expect("the statuses after a restart", [switch(own), switch(other)], [401, 204])
    expect("the status of the export", site.call("GET", "notify/apps/school/users/ada")[0], 404)


def terminal(site: Site) -> None:
    """A terminal gets a sender's control characters as text, and a pipe gets the bytes."""
    title = "\x1b]0;title\x07\x9b"
    site.start()
    site.do(f"topic produce jobs --key-separator = --header 'note={title}'", f"{title}={title}\n")
    says(site.do("topic consume jobs"), title)

    for options in ([], ["--key-separator", "="], ["-f", "%k %h %v"], ["-o", "json"]):
        ours, its = pty.openpty()
        command = [str(brokers.Broker.binary), "topic", "consume", "jobs", "-b", site.brokers.bootstrap, *options]
        subprocess.run(command, stdout=its, check=True)
        shown = os.read(ours, 4096).decode()
        says(shown, "title")
        expect(f"control characters with {options}", set(shown) & set("\x1b\x07\x9b"), set())


def denied_neighbour(site: Site) -> None:
    """Nothing behind a denied message of MQTT 3.1.1 is stored, because the device repeats all of it."""
    def packet(kind: int, *parts: bytes | str) -> bytes:
        body = b"".join(len(it).to_bytes(2, "big") + it.encode() if isinstance(it, str) else it for it in parts)
        return bytes([kind, len(body)]) + body

    tls = ssl.create_default_context(cafile=site.start_secured())
    site.user("device", "--write --mqtt 'door/#'")
    _, payloads = site.device("watcher", wanted="door/#")
    with tls.wrap_socket(socket.create_connection(("127.0.0.1", site.ports["mqtt"][0])), server_hostname="127.0.0.1") as line:
        line.sendall(packet(0x10, "MQTT", b"\x04\xc0\x00\x3c", "device", "device", PASSWORD))
        expect("CONNACK", line.recv(4), b"\x20\x02\x00\x00")
        names = enumerate(("door/open", "debug/log", "door/close"), 1)
        line.sendall(b"".join(packet(0x32, name, bytes([0, number]), name.encode()) for number, name in names))
        expect("the answers", line.makefile("rb").read(), b"\x40\x02\x00\x01")

    until("the first message", lambda: payloads)
    time.sleep(0.5)
    expect("the messages", payloads, [b"door/open"])
