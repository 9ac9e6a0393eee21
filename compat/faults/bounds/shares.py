"""One user takes all that it can, and another one is still served."""

import time

from faults.bounds import crowd, frames
from faults.bounds.node import until
from faults.bounds.rights import Scene, basic, run_cases
from faults.contract.logins import PASSWORD

HTTP_CONNECTIONS_MAX = 1024
APPS_MAX = 256
MESSAGE_BYTES = 900_000


def has_logged(scene: Scene, limit: str) -> bool:
    """Whether the node logs a limit soon, and has counted a refusal."""
    deadline = time.monotonic() + 20
    while limit not in scene.node.logged() and time.monotonic() < deadline:
        time.sleep(0.1)
    return limit in scene.node.logged() and scene.node.refusals() > 0


def http_head(user: str, request: str, body_bytes: int = 0) -> bytes:
    """Of a request that keeps its connection."""
    method, path = request.split()
    return (f"{method} /api/v1/{path} HTTP/1.1\r\nhost: localhost\r\nauthorization: {basic(user)}\r\n"
            f"content-type: application/json\r\ncontent-length: {body_bytes}\r\n\r\n").encode()


def add_users(scene: Scene) -> None:
    """Two that may write the same topic."""
    for user in "greedy", "other":
        scene.user(user, "--write", "--topic=plant")


def http_connections(scene: Scene) -> None:
    """Each stays open after its request."""
    add_users(scene)
    taken = 0
    while scene.talk("http", http_head("greedy", "GET topics/plant"), b" 200 OK", b" 429 "):
        taken += 1
    assert 0.89 * HTTP_CONNECTIONS_MAX < taken < 0.91 * HTTP_CONNECTIONS_MAX, f"one user has {taken} connections"
    assert scene.status("other", "GET topics/plant") == 200 and has_logged(scene, "share of HTTP connections")


def http_streams(scene: Scene) -> None:
    """Nobody reads them."""
    def follow(user: str) -> bytes:
        return crowd.follow(f"authorization: {basic(user)}\r\n")

    for user in "greedy", "other":
        scene.user(user, "--read", f"--topic={crowd.TOPIC}")
    taken = 0
    while scene.talk("http", follow("greedy"), b" 200 OK", b" 429 "):
        taken += 1
    assert 0.89 * crowd.STREAMS_MAX < taken < 0.91 * crowd.STREAMS_MAX, f"one user has {taken} streams"
    crowd.send(scene.node.web, 1)
    assert scene.talk("http", follow("other"), b"x" * 50, b" 429 "), "the stream of another user gets no message"


def http_bodies(scene: Scene) -> None:
    """They are announced, and never sent."""
    add_users(scene)
    for _ in range(20):
        scene.stack.enter_context(scene.node.connect("http")).sendall(http_head("greedy", "POST topics/plant/records", 8 << 20))
    time.sleep(1)
    began = time.monotonic()
    assert scene.status("other", "POST topics/plant/records", {"records": [{"value": "x" * MESSAGE_BYTES}]}) == 200
    assert time.monotonic() - began < 20, "the request has waited for those of another user"


def half_requests(scene: Scene) -> None:
    """Together they are larger than the budget."""
    add_users(scene)
    for _ in range(100):
        client = scene.talk("stomp", f"CONNECT\nlogin:greedy\npasscode:{PASSWORD}\n\n\0".encode(), b"CONNECTED")
        assert client, "no login"
        client.settimeout(0.1)
        try:
            client.sendall(f"SEND\ndestination:/queue/a\ncontent-length:{MESSAGE_BYTES}\n\n".encode() + b"x" * (MESSAGE_BYTES - 1))
        except TimeoutError:
            pass
    assert has_logged(scene, "User:greedy has its share of queued.max.request.bytes"), "the share is not logged"
    other = scene.device("other", "other")
    assert other, "another user cannot connect"
    other.sendall(frames.mqtt_publish("plant/a", b"x" * MESSAGE_BYTES))
    assert until(other, b"\x40").startswith(b"\x40"), "the message of another user waits"


def applications(scene: Scene) -> None:
    """Of notices."""
    def creates(user: str, number: int) -> bool:
        return scene.status(user, f"PUT notify/apps/{user}{number}/templates/t", {"title": "T", "fields": [{"name": "thing1", "label": "L"}]}) < 300

    for user in "greedy", "other":
        scene.user(user, "--all", f"--notify={user}*")
    taken = sum(creates("greedy", it) for it in range(APPS_MAX))
    assert 0.89 * APPS_MAX < taken < 0.91 * APPS_MAX, f"one user has {taken} applications"
    assert creates("other", 0) and has_logged(scene, f"{APPS_MAX} applications")


def check() -> str:
    """Raises AssertionError."""
    return run_cases(http_connections, http_streams, http_bodies, half_requests, applications)
