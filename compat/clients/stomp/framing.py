"""Scenarios for connections, the syntax of frames, and errors."""

import time

from clients.stomp.frames import Client, Headers
from clients.stomp.scene import Scene, every_version, newest, since_1_1, versions
from harness.lab import expect
from harness.scenarios import expect_some


def refused(client: Client, message: str) -> None:
    """Expects an ERROR with RabbitMQ's summary."""
    expect("the header `message` of ERROR", client.wait("ERROR").headers.get("message"), message)


@every_version
def connect(scene: Scene) -> None:
    """CONNECTED has the version and a session; DISCONNECT gets its receipt."""
    client = scene.dial()
    client.hello()
    headers = client.wait("CONNECTED").headers
    expect("the version", headers.get("version", "1.0"), scene.version)
    expect("whether there is a session", bool(headers.get("session")), True)
    client.ask("DISCONNECT")


@newest
def negotiation(scene: Scene) -> None:
    """The command STOMP gets the highest common version, or an ERROR if there is none."""
    for offered, wanted in (("1.0,1.1,1.2", "1.2"), ("1.1,1.0", "1.1"), ("1.1,9.9", "1.1")):
        client = scene.dial()
        client.hello({"accept-version": offered}, "STOMP")
        expect(f"the version for {offered}", client.wait("CONNECTED").headers.get("version"), wanted)
    client = scene.dial()
    client.hello({"accept-version": "9.9"})
    refused(client, "Version mismatch")


@since_1_1
def heartbeats(scene: Scene) -> None:
    """Heartbeats in both directions keep an idle connection."""
    client = scene.dial()
    client.hello({"heart-beat": "1000,1000"})
    expect("heart-beat", client.wait("CONNECTED").headers.get("heart-beat"), "1000,1000")
    for _ in range(10):
        expect("a frame", client.read(0.5), None)
        client.write(b"\n")
    expect("heartbeats in 5 s, up to 3", min(client.heartbeats, 3), 3)
    client.disconnect()


@newest
def missed_heartbeats(scene: Scene) -> None:
    """The server closes a connection that has promised heartbeats and sends none."""
    client = scene.dial()
    client.hello({"heart-beat": "1000,0"})
    expect("heart-beat", client.wait("CONNECTED").headers.get("heart-beat"), "0,1000")
    client.closes()


@since_1_1
def escapes(scene: Scene) -> None:
    """Colons, line ends and backslashes in headers are escaped, and spaces are kept."""
    headers = {"a:b\\c\nd": "e:f\\n\ng", "spaces": " x ", "empty": "", "unicode": "ü✓"}
    headers |= {"return": "a\rb"} if scene.version == "1.2" else {}
    scene.send("m", headers=headers)
    message = scene.subscriber().message()
    expect_some("MESSAGE", message.headers, headers)
    expect("the escaped line", [it for it in message.lines if it.startswith("a\\c")], [r"a\cb\\c\nd:e\cf\\n\ng"])


@versions("1.0")
def colon_in_value(scene: Scene) -> None:
    """A value may contain a colon in 1.0."""
    scene.send("m", headers={"url": "a:b"})
    scene.version = "1.2"
    expect_some("MESSAGE", scene.subscriber().message().headers, {"url": "a:b"})


@since_1_1
def repeated_headers(scene: Scene) -> None:
    """The first of repeated headers wins."""
    reader = scene.subscriber()
    scene.connect().write(f"SEND\ndestination:{scene.queue}\ndestination:{scene.queue}-other\nk:first\nk:second\n\nm\0".encode())
    expect_some("MESSAGE", reader.only("m")[0].headers, {"k": "first"})


@every_version
def content_length(scene: Scene) -> None:
    """With content-length a body may contain NUL; bodies may be empty or have 1 MB."""
    reader, writer = scene.subscriber(), scene.connect()
    for body in (b"\0a\0\n\nb\0", b"", bytes(range(256)) * 4000):
        writer.ask("SEND", {"destination": scene.queue, "content-length": str(len(body))}, body)
        expect("the body", reader.message().body, body)


@newest
def crlf(scene: Scene) -> None:
    """Lines may end with CRLF, and line ends may stand between frames."""
    client = scene.dial()
    client.write(b"CONNECT\r\naccept-version:1.2\r\nhost:/\r\nlogin:guest\r\npasscode:guest\r\n\r\n\0\r\n\n")
    client.wait("CONNECTED")
    client.write(f"\r\n\nSEND\r\ndestination:{scene.queue}\r\nk:v\r\nreceipt:r\r\n\r\nm\r\n\0\r\n".encode())
    expect_some("RECEIPT", client.wait("RECEIPT").headers, {"receipt-id": "r"})
    expect_some("MESSAGE", scene.subscriber().only("m\r\n")[0].headers, {"k": "v"})


@newest
def split_frames(scene: Scene) -> None:
    """A frame may arrive byte by byte, and many may arrive at once."""
    reader, writer = scene.subscriber(), scene.connect()
    for byte in f"SEND\ndestination:{scene.queue}\nk:a\\cb\ncontent-length:2\n\n\0m\0".encode():
        writer.write(bytes([byte]))
        time.sleep(0.002)
    writer.write("".join(f"SEND\ndestination:{scene.queue}\n\n{it}\0" for it in range(500)).encode())
    reader.only("\0m", *map(str, range(500)))


@every_version
def receipts(scene: Scene) -> None:
    """Receipts of sends come in order, and that of DISCONNECT covers all earlier frames."""
    client = scene.connect()
    for number in range(20):
        client.send("SEND", {"destination": scene.queue, "persistent": "true", "receipt": f"r{number}"}, b"a")
    expect("receipts", [client.wait("RECEIPT").headers.get("receipt-id") for _ in range(20)], [f"r{it}" for it in range(20)])
    client.send("SEND", {"destination": scene.queue}, b"b")
    client.disconnect()
    scene.subscriber().only(*"a" * 20, "b")


def errors(scene: Scene, *cases: tuple[str, Headers, str]) -> None:
    """Sends each frame on a new connection, and expects an ERROR."""
    for command, headers, message in cases:
        client = scene.connect()
        client.send(command, headers)
        refused(client, message)


@every_version
def unknown_destination(scene: Scene) -> None:
    """An unknown kind of destination, or one without a name, is an error."""
    errors(scene, ("SEND", {"destination": "/nowhere/a"}, "Unknown destination"),
           ("SUBSCRIBE", {"destination": "/nowhere/a", "id": "s"}, "Unknown destination"),
           ("SEND", {"destination": "/queue/"}, "Invalid destination"))


@newest
def not_found(scene: Scene) -> None:
    """A missing exchange, or a missing queue below /amq/queue, is an error that closes the connection."""
    for command, kind in (("SUBSCRIBE", "amq/queue"), ("SUBSCRIBE", "exchange"), ("SEND", "exchange")):
        client = scene.connect()
        client.send(command, {"destination": f"/{kind}/{scene.name}", "id": "s"})
        refused(client, "not_found")
        client.closes()


@since_1_1
def missing_headers(scene: Scene) -> None:
    """A frame without a required header is an error."""
    errors(scene, ("SEND", {}, "Missing destination"), ("SUBSCRIBE", {"id": "s"}, "Missing destination"),
           ("UNSUBSCRIBE", {}, "Missing destination or id"), ("ACK", {}, "Missing header"), ("BEGIN", {}, "Missing transaction"),
           ("SUBSCRIBE", {"destination": scene.topic, "durable": "true", "auto-delete": "false"}, "Missing Header"))


@newest
def unknown_ids(scene: Scene) -> None:
    """An unknown subscription, message or transaction is an error."""
    errors(scene, ("UNSUBSCRIBE", {"id": "s"}, "No subscription found"), ("ACK", {"id": "none"}, "Invalid header"),
           ("COMMIT", {"transaction": "t"}, "Bad transaction"), ("ABORT", {"transaction": "t"}, "Bad transaction"),
           ("SEND", {"destination": scene.queue, "transaction": "t"}, "Bad transaction"))


@since_1_1
def duplicate_subscription(scene: Scene) -> None:
    """A second subscription with the same id is an error that closes the connection."""
    client = scene.subscriber()
    client.send("SUBSCRIBE", {"destination": f"{scene.queue}-other", "id": "s"})
    refused(client, "Duplicated subscription identifier")
    client.closes()


@every_version
def bad_command(scene: Scene) -> None:
    """An unknown command is an error, and so is a frame before CONNECT."""
    errors(scene, ("HELLO", {}, "Bad command"))
    client = scene.dial()
    client.send("SEND", {"destination": scene.queue})
    refused(client, "Illegal command")
