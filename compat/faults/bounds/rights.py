"""What a user must not keep, reach by a side door, or take from others."""

import base64
import hashlib
import hmac
import json
import re
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack

from faults.bounds import frames
from faults.bounds.frames import LASTING, sized
from faults.bounds.node import HOST, AllProtocolsNode, until
from faults.contract import api
from faults.contract.logins import PASSWORD
from faults.contract.ways.table import INTERNAL_TOPICS
from harness import brokers

PING, PONG = b"\xc0\0", b"\xd0\0"
SESSIONS_MAX = 40
CONNECTIONS_MAX = 20


def basic(user: str) -> str:
    """A login of HTTP."""
    return "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()


class Scene:
    """A node with logins. The command line needs none."""

    def __init__(self, stack: ExitStack, queue_connections_max: int) -> None:
        port = brokers.free_port()
        self.node = AllProtocolsNode("rights", {
            "super.users": "User:admin;User:ANONYMOUS", "admin.password": PASSWORD, "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "mqtt.max.sessions": SESSIONS_MAX, "mqtt.state.topic.num.partitions": 1, "nats.max.connections": CONNECTIONS_MAX,
            "amqp.max.connections": queue_connections_max, "mqtt.rules": "plant/=plant,plant/valves/=valves"}, f"SASL_PLAINTEXT://{HOST}:{port}")
        self.node.ports["kafka"], self.stack = port, stack
        stack.callback(self.node.kill)
        for topic in "plant", "valves":
            self.node.web("POST topics", {"name": topic, "partitions": 1})

    def user(self, name: str, *rule: str) -> None:
        """Creates one."""
        self.node.web(f"PUT users/{name}", {"password": PASSWORD})
        if rule:
            self.node.walser("acl", "allow", name, *rule)

    def talk(self, protocol: str, request: bytes, wanted: bytes, *others: bytes) -> socket.socket | None:
        """The open connection, if it has got the wanted answer."""
        client = self.stack.enter_context(self.node.connect(protocol))
        client.sendall(request)
        if wanted in until(client, wanted, *others):
            return client
        client.close()
        return None

    def device(self, user: str, client: str, properties: bytes = b"") -> socket.socket | None:
        """A connection of MQTT."""
        return self.talk("mqtt", frames.mqtt_connect(client, properties, user) + PING, PONG)

    def nats(self, user: str) -> socket.socket | None:
        """One of NATS."""
        return self.talk("nats", f"CONNECT {json.dumps({'user': user, 'pass': PASSWORD})}\r\nPING\r\n".encode(), b"PONG")

    def kafka(self, user: str) -> socket.socket | None:
        """One of Kafka."""
        client, hello = self.stack.enter_context(self.node.connect("kafka")), f"n={user},r=nonce"
        client.sendall(frames.kafka(17, 1, sized("SCRAM-SHA-512", 2)) + frames.kafka(36, 0, sized(f"n,,{hello}", 4)))
        challenge = "r=nonce" + until(client, b"i=4096").partition(b"r=nonce")[2].decode()
        nonce, salt, _ = challenge.split(",")
        key = hmac.digest(hashlib.pbkdf2_hmac("sha512", PASSWORD.encode(), base64.b64decode(salt[2:]), 4096), b"Client Key", "sha512")
        signature = hmac.digest(hashlib.sha512(key).digest(), f"{hello},{challenge},c=biws,{nonce}".encode(), "sha512")
        proof = base64.b64encode(bytes(one ^ other for one, other in zip(key, signature, strict=True))).decode()
        client.sendall(frames.kafka(36, 0, sized(f"c=biws,{nonce},p={proof}", 4)))
        return client if b"v=" in until(client, b"v=") else None

    def status(self, user: str, request: str, body: object = None) -> int:
        """Of a request to the HTTP API."""
        return api.ask(f"{HOST}:{self.node.ports['http']}", request, body, {"authorization": basic(user)}).status


def is_closed(client: socket.socket, seconds: float) -> bool:
    """Whether the node ends a connection within some time."""
    client.settimeout(seconds)
    try:
        while client.recv(1 << 16):
            pass
    except TimeoutError:
        return False
    return True


def logins_end(scene: Scene) -> None:
    """Idle connections end, and leave no will. Only the deletion of the user ends its sessions."""
    for verb in ("password",), ("delete",):
        scene.user("app", "--all", "--topic=*")
        clients = {
            "kafka": scene.kafka("app"), "nats": scene.nats("app"),
            "mqtt": scene.talk("mqtt", frames.mqtt_connect("leaked", LASTING, "app", "will") + PING, PONG),
            "amqp091": scene.talk("amqp", frames.amqp_open("app"), b"\0\x14\0\x0b"),
            "amqp10": scene.talk("amqp", frames.amqp10_login("app"), b"\0\x53\x11"),
            "stomp": scene.talk("stomp", f"CONNECT\nlogin:app\npasscode:{PASSWORD}\n\n\0".encode(), b"CONNECTED"),
        }
        scene.node.walser("user", "password", "app", "--keep-connections")
        assert not (lost := [name for name, it in clients.items() if not it or is_closed(it, 0.05)]), f"a planned rotation ends {lost}"
        scene.node.web("PUT users/app", {"password": PASSWORD, "disconnect": False})
        request = f"GET /api/v1/topics/plant/follow HTTP/1.0\r\nhost: localhost\r\nauthorization: {basic('app')}\r\n\r\n"
        clients["http"] = scene.talk("http", request.encode(), b"ready")
        scene.node.walser("user", *verb, "app")
        assert not (kept := [name for name, it in clients.items() if not it or not is_closed(it, 5)]), f"{verb} leaves {kept}"
        time.sleep(1)
        assert "gone" not in scene.node.walser("mqtt", "retained", "#"), f"{verb} publishes the will"
        assert ("leaked" in scene.node.walser("mqtt", "clients")) == ("delete" not in verb), f"the session after {verb}"


def holdings_end(scene: Scene) -> None:
    """A deleted user leaves its group and its transaction, although it has asked for long timeouts and has no connection."""
    def ask(client: socket.socket | None, api_key: int, body: bytes, version: int = 0) -> bytes:
        assert client
        client.sendall(frames.kafka(api_key, version, body))
        answer = client.makefile("rb")
        return answer.read(int.from_bytes(answer.read(4)))[4:]

    def granted(api_key: int, body: bytes, error_at: int, version: int = 0) -> bytes:
        for _ in range(100):
            if (answer := ask(client, api_key, body, version))[error_at:][:2] == b"\0\0":
                return answer
            time.sleep(0.1)
        raise AssertionError(f"request {api_key} is refused: {answer!r}")

    scene.user("app", "--all", "--topic=plant", "--group=app", "--transactional-id=app")
    client, name, one, timeout = scene.kafka("app"), sized("app", 2), (1).to_bytes(4), (900_000).to_bytes(4)
    for kind in b"\0", b"\1":
        granted(10, name + kind, 4, version=1)
    granted(11, name + timeout + sized("", 2) + name + one + name + sized("", 4), 0)
    producer = name + granted(22, name + timeout, 4)[6:]
    granted(24, producer + one + sized("plant", 2) + one + bytes(4), -2)
    scene.node.walser("user", "delete", "--yes", "app")
    time.sleep(1)
    admin = scene.kafka("admin")
    assert b"Empty" in ask(admin, 15, one + name) or b"Dead" in ask(admin, 15, one + name), "the member stays"
    assert ask(admin, 26, producer + b"\1")[4:] != b"\0\0", "the transaction stays open"


def own_password_is_shown(scene: Scene) -> None:
    """The request that ends its own login still gets its answer."""
    scene.user("boss", "--all", "--cluster")
    settings = scene.node.work / "login.properties"
    settings.write_text("security.protocol=SASL_PLAINTEXT", encoding="utf-8")
    done = subprocess.run([scene.node.binary, "user", "password", "boss", "--disconnect", "--user=boss", f"--command-config={settings}",
                           "-b", f"{HOST}:{scene.node.ports['kafka']}"], env={"WALSER_PASSWORD": PASSWORD}, capture_output=True,
                          check=False)
    assert b"password  " in done.stdout, done


def waiting_fetch_gets_nothing(scene: Scene) -> None:
    """Its rule goes while it waits."""
    scene.user("reader", "--read", "--topic=valves")
    client = scene.kafka("reader")
    assert client
    client.sendall(frames.kafka_fetch("valves", 0))
    time.sleep(0.3)
    scene.node.walser("acl", "remove", "reader")
    scene.node.web("POST topics/valves/records", {"records": [{"value": "secret"}]})
    assert b"secret" not in until(client, b"secret")


def side_doors_are_closed(scene: Scene) -> None:
    """Internal topics, the names of a longer rule, and purging."""
    scene.user("auditor", "--read", "--no-purge", "--topic=*")
    scene.user("logger", "--read", "--write", "--topic=plant", "--queue=crowd")
    assert {scene.status("auditor", f"GET topics/{it}/records") for it in INTERNAL_TOPICS} == {403}
    for key, status in ("pumps/1", 200), ("valves/1", 400):
        assert scene.status("logger", "POST topics/plant/records", {"records": [{"key": key, "value": "open"}]}) == status, key
    for user, answer in ("logger", b"\0\x32\0\x1f"), ("auditor", b"purge of queue"):
        assert scene.talk("amqp", frames.amqp_open(user) + frames.amqp_method((50, 30), b"\0\0\5crowd\0"), answer), user


def uncovered_topics_stay_closed(scene: Scene) -> None:
    """Also where everybody may use what no rule covers."""
    scene.node.stop()
    scene.node.settings["allow.everyone.if.no.acl.found"] = "true"
    scene.node.start()
    for action, topic, answer in ("read", "plant", b"yes"), ("read", "walser-retry.g", b"no"), ("alter-configs", "__actors", b"no"):
        command = [str(scene.node.binary), "acl", "test", "bob", action, topic, "-b", scene.node.bootstrap]
        assert subprocess.run(command, capture_output=True, check=False).stdout.startswith(answer), f"{action} on {topic}"


def hidden_messages_pass(scene: Scene) -> None:
    """A share drops them only once no member may read them."""
    def send(key: str, count: int) -> None:
        scene.node.web("POST topics/plant/records", {"records": [{"key": key, "value": key}] * count})

    scene.user("service", "--read", "--mqtt=plant/#")
    scene.node.walser("acl", "deny", "service", "--read", "--mqtt=plant/+/firmware")
    joining = frames.mqtt_subscribe("$share/workers/plant/#")
    member, entitled = (scene.talk("mqtt", frames.mqtt_connect(it, LASTING, it) + joining, b"\x90\4") for it in ("service", "admin"))
    assert member and entitled
    entitled.close()
    send("1/firmware", 1)
    time.sleep(1)
    assert scene.talk("mqtt", frames.mqtt_connect("admin", LASTING), b"1/firmware"), "a member that was away has lost its message"
    scene.node.walser("mqtt", "forget", "--yes", "admin")
    for key, count in ("2/firmware", 9000), ("3/firmware", 9000), ("4/temp", 1):
        send(key, count)
    got = until(member, b"4/temp")
    assert b"4/temp" in got and b"firmware" not in got


def others_keep_their_share(scene: Scene) -> None:
    """Of client ids, sessions and connections."""
    scene.user("nobody")
    for user in "greedy", "pump":
        scene.user(user, "--read", "--mqtt=plant/%c/#")
    assert not scene.device("nobody", "pump-7", LASTING), "a user with no rule keeps a session"
    assert scene.device("nobody", "pump-7") and scene.device("pump", "pump-7"), "a user with no rule keeps a client id"
    assert not scene.device("nobody", "pump-7") and not scene.device("greedy", "pump-7"), "a session was taken away"
    taken = sum(bool(scene.device("greedy", f"greedy-{it}", LASTING)) for it in range(SESSIONS_MAX))
    assert taken > 0.8 * SESSIONS_MAX and scene.device("pump", "pump-8"), f"one user has {taken} sessions"
    taken = sum(bool(scene.nats("greedy")) for _ in range(CONNECTIONS_MAX))
    # A refused connection counts until the node has seen its end.
    time.sleep(0.5)
    assert taken == 0.9 * CONNECTIONS_MAX and scene.nats("pump"), f"one user has {taken} connections"
    assert scene.talk("nats", f"CONNECT {json.dumps({'user': 'greedy', 'pass': PASSWORD})}\r\n".encode(), b"Connections Exceeded")
    stomp = f"CONNECT\nlogin:greedy\npasscode:{PASSWORD}\n\n\0".encode()
    for protocol, hello, welcome in ("stomp", stomp, b"CONNECTED"), ("amqp", frames.amqp_open("greedy"), b"\0\x0a\0\x29"):
        assert all(scene.talk(protocol, hello, welcome) for _ in range(CONNECTIONS_MAX * 9 // 10)), protocol
        assert scene.talk(protocol, hello, b"its share of amqp.max.connections"), f"{protocol} does not name the limit"


def waiting_wills_end(scene: Scene) -> None:
    """Their delay outlasts the end of the logins."""
    scene.user("app", "--all", "--topic=*")
    watcher = scene.talk("mqtt", frames.mqtt_connect("watcher") + frames.mqtt_subscribe("#"), b"\x90")
    for user, delay in ("app", 3), ("admin", 5):
        client = scene.talk("mqtt", frames.mqtt_connect(user, LASTING, user, f"will/{user}", delay) + PING, PONG)
        assert client
        client.close()
    scene.node.walser("user", "password", "app", "--disconnect")
    assert watcher and re.findall(rb"will/[a-z]+", until(watcher, b"will/admin")) == [b"will/admin"]


def sessions_outlast_a_new_mechanism(scene: Scene) -> None:
    """One request deletes the only credential, and adds another."""
    scene.user("app", "--all", "--topic=*")
    assert scene.device("app", "lasting", LASTING)
    added = b"\2\4app\2" + (4096).to_bytes(4) + b"\5salt\x41" + bytes(64) + b"\0"
    for changes in b"\2\4app\2\0\1", b"\2\4app\1\0" + added:
        client = scene.kafka("admin")
        assert client
        client.sendall(frames.kafka(51, 0, b"\0" + changes + b"\0"))
        assert b"app\0\0" in until(client, b"app")
    time.sleep(2)
    assert "lasting" in scene.node.walser("mqtt", "clients")


def check() -> str:
    """Raises AssertionError."""
    return run_cases(logins_end, holdings_end, own_password_is_shown, waiting_fetch_gets_nothing, side_doors_are_closed,
                     uncovered_topics_stay_closed, hidden_messages_pass, others_keep_their_share, waiting_wills_end,
                     sessions_outlast_a_new_mechanism, queue_connections_max=CONNECTIONS_MAX)


def run_cases(*cases: Callable[[Scene], None], queue_connections_max: int = 5_000) -> str:
    """Each gets a node of its own."""
    for case in cases:
        with ExitStack() as stack:
            try:
                case(Scene(stack, queue_connections_max))
            except AssertionError as error:
                raise AssertionError(f"{case.__name__}: {error}") from error
    return f"{len(cases)} cases"
