"""Scenarios for acknowledgements, prefetch and transactions."""

from clients.stomp.scene import Scene, every_version, newest, since_1_1
from harness.scenarios import expect_some

T = {"transaction": "t"}


@every_version
def ack_auto(scene: Scene) -> None:
    """With `ack:auto`, a delivered message has left the queue."""
    scene.send("a", "b")
    client = scene.subscriber()
    client.only("a", "b")
    client.close()
    scene.subscriber().only()


@every_version
def ack_client(scene: Scene) -> None:
    """With `ack:client`, an ACK covers earlier messages, and the rest comes again as redelivered."""
    scene.send(*"abc")
    client = scene.subscriber(ack="client")
    client.answer("ACK", client.only(*"abc")[1])
    client.disconnect()
    expect_some("MESSAGE", scene.subscriber().only("c")[0].headers, {"redelivered": "true"})


@since_1_1
def ack_individual(scene: Scene) -> None:
    """With `ack:client-individual`, an ACK covers one message, and a lost connection returns the rest."""
    scene.send(*"abc")
    client = scene.subscriber(ack="client-individual")
    client.answer("ACK", client.only(*"abc")[1])
    client.close()
    scene.subscriber().only("a", "c")


@since_1_1
def nack(scene: Scene) -> None:
    """NACK returns a message to its queue."""
    scene.send("a", "b")
    client = scene.subscriber(ack="client-individual")
    client.answer("NACK", client.only("a", "b")[1])
    expect_some("MESSAGE", client.only("b")[0].headers, {"redelivered": "true"})


@newest
def nack_cumulative(scene: Scene) -> None:
    """With `ack:client`, a NACK covers earlier messages."""
    scene.send(*"abc")
    client = scene.subscriber(ack="client")
    client.answer("NACK", client.only(*"abc")[1], {"requeue": "true"})
    client.only("a", "b")


@since_1_1
def nack_without_requeue(scene: Scene) -> None:
    """NACK with `requeue:false` makes a dead letter."""
    client = scene.subscriber(ack="client-individual", headers=scene.dead_letters())
    scene.send("a", to=f"/amq/queue/{scene.name}")
    client.answer("NACK", client.message(), {"requeue": "false"})
    expect_some("MESSAGE", scene.subscriber(f"{scene.queue}-dead").only("a")[0].headers, {"x-first-death-reason": "rejected"})
    client.only()


@every_version
def prefetch(scene: Scene) -> None:
    """`prefetch-count` limits the messages without an ACK."""
    scene.send(*"abcdef")
    client = scene.subscriber(ack="client", headers={"prefetch-count": "2"})
    client.answer("ACK", client.only("a", "b")[0])
    client.answer("ACK", client.only("c")[0])
    client.only("d", "e")
    scene.subscriber().only("f")


@every_version
def commit(scene: Scene) -> None:
    """The sends of a transaction appear at its COMMIT."""
    reader, writer = scene.subscriber(), scene.connect()
    writer.ask("BEGIN", T)
    for body in (b"a", b"b"):
        writer.send("SEND", {"destination": scene.queue} | T, body)
    writer.ask("SEND", {"destination": scene.queue}, b"outside")
    reader.only("outside")
    writer.ask("COMMIT", T)
    reader.only("a", "b")


@every_version
def abort(scene: Scene) -> None:
    """ABORT and DISCONNECT drop the sends of a transaction, and leave other transactions alone."""
    reader, writer = scene.subscriber(), scene.connect()
    for name in ("aborted", "committed", "open"):
        writer.ask("BEGIN", {"transaction": name})
        writer.send("SEND", {"destination": scene.queue, "transaction": name}, name.encode())
    writer.ask("ABORT", {"transaction": "aborted"})
    writer.ask("COMMIT", {"transaction": "committed"})
    writer.ask("BEGIN", {"transaction": "aborted"})
    writer.ask("COMMIT", {"transaction": "aborted"})
    writer.disconnect()
    reader.only("committed")


@every_version
def ack_in_transaction(scene: Scene) -> None:
    """An ACK in a transaction counts only after the COMMIT."""
    scene.send("a")
    for end in ("ABORT", "COMMIT"):
        client = scene.subscriber(ack="client")
        message = client.only("a")[0]
        client.ask("BEGIN", T)
        client.answer("ACK", message, T)
        client.ask(end, T)
        client.only()
        client.disconnect()
    scene.subscriber().only()
