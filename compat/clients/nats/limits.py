"""The limits that settings change. Walser and nats-server get the same small ones."""

from contextlib import suppress

from clients.nats.scene import Scene, scenario
from clients.nats.wire import CLOSED, Client, pub
from harness.lab import PATIENCE_SECONDS, expect

PAYLOAD_MAX, PENDING_MAX, SUBSCRIPTIONS_MAX = 1 << 16, 1 << 21, 5
SETTINGS = {"nats.max.payload.bytes": str(PAYLOAD_MAX), "nats.max.pending.bytes": str(PENDING_MAX),
            "nats.max.subscriptions": str(SUBSCRIPTIONS_MAX), "nats.ping.interval.ms": "1000"}
PEER_SETTINGS = (
    f'max_payload: {PAYLOAD_MAX}\nmax_pending: {PENDING_MAX}\nmax_subscriptions: {SUBSCRIPTIONS_MAX}\nping_interval: "1s"'
)
# More of the largest messages than the limit and the buffers of both sockets hold.
FLOOD = 400


def keep_alive(client: Client) -> None:
    """Answers the pings that wait behind unread messages."""
    with suppress(OSError):
        client.send("PONG")


@scenario
def payload_setting(scene: Scene) -> None:
    """INFO announces a smaller limit on messages, and the server keeps to it."""
    client = scene.bare()
    expect("max_payload", client.infos[0]["max_payload"], PAYLOAD_MAX)
    client.do(pub(scene.name, bytes(PAYLOAD_MAX)))
    expect("the answer", client.ask(f"PUB {scene.name} {PAYLOAD_MAX + 1}"), ["-ERR 'Maximum Payload Violation'", CLOSED])


@scenario
def subscriptions_setting(scene: Scene) -> None:
    """One subscription too many gets `Maximum Subscriptions Exceeded`. An UNSUB makes room."""
    client = scene.bare(*(f"SUB {scene.name} {it}" for it in range(SUBSCRIPTIONS_MAX)), "UNSUB 0", f"SUB {scene.name} again")
    expect("the answer", [it.lower() for it in client.ask(f"SUB {scene.name} more")], ["-err 'maximum subscriptions exceeded'"])


@scenario
def stale_connection(scene: Scene) -> None:
    """After two unanswered pings comes `Stale Connection`."""
    client, lines = scene.bare(), list[str]()
    while CLOSED not in lines and len(lines) < 6 and (frame := client.next_frame(PATIENCE_SECONDS)):
        lines += [frame.line] * (frame.words[0] != "INFO")
    expect("the lines", lines, ["PING", "PING", "-ERR 'Stale Connection'", CLOSED])


@scenario
def answered_pings(scene: Scene) -> None:
    """A client that answers the pings stays."""
    client = scene.bare()
    expect("what comes besides pings", client.poll(4.5), None)
    client.do()


@scenario
def slow_consumer(scene: Scene) -> None:
    """A subscriber that does not read is cut off. The publisher and another subscriber lose nothing."""
    slow, quick, writer = scene.bare(f"SUB {scene.name} 1"), scene.bare(f"SUB {scene.name} 1"), scene.bare()
    for number in range(FLOOD):
        writer.do(pub(scene.name, (b"%d" % number).ljust(PAYLOAD_MAX)))
        expect("the quick subscriber's message", int(quick.message().body), number)
        keep_alive(slow)
    for number in range(FLOOD):
        if not (frame := slow.read()).body:
            expect("what follows the messages", frame.line in (CLOSED, "-ERR 'Slow Consumer'") or frame.line, True)
            return
        expect("the slow subscriber's message", int(frame.body), number)
    raise RuntimeError(f"expected the end of the connection, found all {FLOOD} messages")
