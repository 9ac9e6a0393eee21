"""Consumers that are slow, or keep messages although they read their socket. None may stop others, or lose a message."""

import re
import select
import socket
import time
from contextlib import suppress

from faults.bounds import crowd, frames
from faults.bounds.frames import described
from faults.bounds.node import until
from faults.bounds.rights import Scene, basic, run_cases

BODY = b"x" * crowd.MESSAGE_BYTES
# Together they want more than the room for deliveries.
COUNT = 40
OPEN = frames.amqp10_login("admin")
FOLLOW = crowd.follow(f"authorization: {basic('admin')}\r\n")


def start(scene: Scene, protocol: str, request: bytes) -> socket.socket:
    """A connection that has sent something."""
    client = scene.stack.enter_context(scene.node.connect(protocol))
    client.sendall(request)
    return client


def drain(clients: list[socket.socket], seconds: float) -> dict[socket.socket, int]:
    """The whole messages that each gets, until all have been silent for so long."""
    got, live = dict.fromkeys(clients, 0), list(clients)
    while live and (ready := select.select(live, [], [], seconds)[0]):
        for client in ready:
            got[client] += (more := client.recv(1 << 20)).count(b"x")
            if not more:
                live.remove(client)
    return {client: count // len(BODY) for client, count in got.items()}


def is_served(scene: Scene) -> bool:
    """Whether another reader of the topic gets a message."""
    return bool(scene.talk("http", FOLLOW, BODY[:50]))


def consume_without_acks(scene: Scene) -> socket.socket:
    """One connection with many consumers."""
    consumes = (frames.amqp_method((60, 20), b"\0\0\5crowd" + frames.sized(str(it), 1) + b"\2" + bytes(4)) for it in range(COUNT))
    return start(scene, "amqp", frames.AMQP_OPEN + b"".join(consumes))


def until_cut(scene: Scene) -> None:
    """Waits until the node has closed a connection of AMQP."""
    deadline = time.monotonic() + 60
    while not re.search(r'refusals_total{protocol="amqp"} [1-9]', scene.node.web("GET /metrics")):
        assert time.monotonic() < deadline, "no connection was cut"
        time.sleep(0.5)


def steady_readers_stay(scene: Scene) -> None:
    """They take 300 KB a second."""
    crowd.send(scene.node.web, COUNT)
    clients = [start(scene, "http", FOLLOW) for _ in range(COUNT)] + [consume_without_acks(scene)]
    for _ in range(80):
        time.sleep(0.1)
        assert all(it.recv(30_000) for it in select.select(clients, [], [], 0)[0])
    assert not scene.node.refusals(), "a reader was cut"


def unsent_messages_come_again(scene: Scene) -> None:
    """Also those that need no acknowledgement."""
    crowd.send(scene.node.web, COUNT)
    hung = consume_without_acks(scene)
    time.sleep(1)
    streams = [start(scene, "http", FOLLOW) for _ in range(8 * COUNT)]
    until_cut(scene)
    for stream in streams:
        stream.close()
    # A closed socket would answer this with a reset.
    hung.sendall(frames.amqp(8, b"", 0))
    got = sum(drain([hung, consume_without_acks(scene)], 3).values())
    assert got == COUNT, f"{got} messages"


def closed_windows_give_way(scene: Scene) -> None:
    """Sessions of AMQP 1.0 take one frame of a message."""
    crowd.send(scene.node.web, COUNT)
    link = described(0x12, "link", 0, True, None, None, described(0x28, "/queues/crowd"), described(0x29))
    request = OPEN + frames.amqp10(link) + frames.amqp10(described(0x13, 0, 1, 0, 1 << 20, 0, 0, 1))
    drain([start(scene, "amqp", request) for _ in range(COUNT)], 1)
    scene.node.web("POST amqp/queues", {"vhost": "/", "name": "now", "arguments": {"x-message-ttl": 0}})
    consumer = scene.talk("amqp", frames.AMQP_OPEN + frames.amqp_consume("now", "tag"), b"tag")
    time.sleep(0.3)
    start(scene, "amqp", frames.AMQP_OPEN + frames.amqp_publish("now", BODY))
    assert consumer and BODY[:50] in until(consumer, BODY[:50]), "a message without a lifetime has missed its consumer"
    until_cut(scene)


def browsers_give_way(scene: Scene) -> None:
    """They take no frame. Another queue delivers meanwhile, also to a drain."""
    crowd.send(scene.node.web, 1)
    source = described(0x28, "/queues/crowd", None, None, None, None, None, b"\xa3\4copy")
    link = frames.amqp10(described(0x12, "link", 0, True, None, None, source, described(0x29)))
    drain([start(scene, "amqp", OPEN + link + frames.amqp10(described(0x13, 0, 0, 0, 1 << 20, 0, 0, 1))) for _ in range(99)], 1)
    scene.node.web("POST amqp/queues", {"vhost": "/", "name": "other"})
    scene.node.web("POST topics/other/records", {"records": [{"value": BODY.decode()}]})
    link = frames.amqp10(described(0x12, "link", 0, True, None, None, described(0x28, "/queues/other"), described(0x29)))
    assert scene.talk("amqp", OPEN + link + frames.amqp10(described(0x13, 0, 99, 0, 99, 0, 0, 1, None, True)), BODY[:50])
    until_cut(scene)


def quotas_hold_no_room(scene: Scene) -> None:
    """Streams of HTTP pause for minutes."""
    scene.user("slow", "--read", "--topic=crowd")
    scene.node.walser("quota", "set", "slow", "--consume=10KB/s")
    crowd.send(scene.node.web, 3)
    got = drain([start(scene, "http", crowd.follow(f"authorization: {basic('slow')}\r\n")) for _ in range(COUNT)], 2)
    assert max(got.values()) == 1 and is_served(scene), got.values()


def retained_messages_find_room(scene: Scene) -> None:
    """The sessions that wait for them hold all of it."""
    publisher = scene.talk("mqtt", frames.mqtt_connect("sender") + frames.mqtt_publish("plant/map", BODY, is_retained=True), b"\x40")
    clients = [start(scene, "mqtt", frames.mqtt_connect(f"c{it}", b"\x21\0\1") + frames.mqtt_subscribe(f"plant/{it}")) for it in range(34)]
    drain(clients, 1)
    assert publisher
    publisher.sendall(b"".join(frames.mqtt_publish(f"plant/{it}", body) for body in (b"a", BODY) for it in range(34)))
    time.sleep(0.3)
    for client in clients:
        client.sendall(frames.mqtt_subscribe("plant/map"))
    for client in clients:
        until(client, b"\x90\4")
        client.sendall(b"\x40\2\0\1")
    assert all(drain(clients, 4).values())


def many_queues_keep_no_batches(scene: Scene) -> None:
    """Each has a consumer that takes one small message of a large batch."""
    for name in (f"q{it}" for it in range(300)):
        scene.node.web("POST amqp/queues", {"vhost": "/", "name": name})
        scene.node.web(f"POST topics/{name}/records", {"records": [{"value": "x" * 9000}] * 100})
    prefetch = frames.amqp_method((60, 10), bytes(5) + b"\1\0")
    drain([start(scene, "amqp", frames.AMQP_OPEN + prefetch + frames.amqp_consume(f"q{it}", "tag")) for it in range(300)], 1)
    assert scene.node.memory_bytes("VmHWM") < crowd.MEMORY_BYTES_MAX


def unread_returns_stop_their_publisher(scene: Scene) -> None:
    """Each mandatory message comes back, because no queue has its name."""
    client = start(scene, "amqp", frames.AMQP_OPEN)
    client.settimeout(2)
    with suppress(TimeoutError):
        for _ in range(400):
            client.sendall(frames.amqp_publish("nowhere", BODY, is_mandatory=True))
    assert scene.node.memory_bytes("VmHWM") < crowd.MEMORY_BYTES_MAX


def unread_returns_of_commits_wait(scene: Scene) -> None:
    """They keep the memory of their transaction, so further transactions wait until they are closed."""
    commit = frames.amqp_method((90, 10), b"") + frames.amqp_publish("nowhere", BODY, is_mandatory=True) * 14 + frames.amqp_method((90, 20), b"")
    for _ in range(COUNT):
        with suppress(OSError):
            start(scene, "amqp", frames.AMQP_OPEN + commit)
    assert scene.node.memory_bytes("VmHWM") < crowd.MEMORY_BYTES_MAX


def unread_replies_are_refused(scene: Scene) -> None:
    """One connection has many consumers of direct replies."""
    reply_queue, channels = frames.sized("amq.rabbitmq.reply-to", 1), range(2, 62)
    requester = start(scene, "amqp", frames.AMQP_OPEN + frames.amqp_method((50, 10), b"\0\0\2rq\2" + bytes(4)))
    until(requester, b"\0\x32\0\x0b")
    for channel in channels:
        requester.sendall(frames.amqp_method((20, 10), b"\0", channel)
                          + frames.amqp_method((60, 20), bytes(2) + reply_queue + b"\0\2" + bytes(4), channel)
                          + frames.amqp_publish("rq", b"?", b"\2\0" + reply_queue, channel=channel))
    time.sleep(1)
    replier, said = start(scene, "amqp", frames.AMQP_OPEN + frames.amqp_consume("rq", "tag")), b""
    while len(addresses := re.findall(r"amq\.rabbitmq\.reply-to\.\d+\.\w{32}", said.decode("latin-1"))) < len(channels):
        said += replier.recv(1 << 16)
    for address in addresses * 7:
        replier.sendall(frames.amqp_publish(address, BODY))
    assert scene.node.memory_bytes("VmHWM") < crowd.MEMORY_BYTES_MAX


def check() -> str:
    """Raises AssertionError."""
    return run_cases(steady_readers_stay, unsent_messages_come_again, closed_windows_give_way, quotas_hold_no_room,
                     browsers_give_way, retained_messages_find_room, many_queues_keep_no_batches, unread_returns_stop_their_publisher,
                     unread_returns_of_commits_wait, unread_replies_are_refused)
