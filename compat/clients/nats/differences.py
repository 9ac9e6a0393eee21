"""What the guide lists as differences from nats-server in the core protocol."""

from clients.nats.scene import Scene, scenario
from clients.nats.wire import pub
from harness.lab import expect


@scenario
def hidden_replies(scene: Scene) -> None:
    """`_INBOX.>` and other wildcards see nothing in an inbox."""
    inbox = f"_INBOX.{scene.name}"
    owner = scene.bare(f"SUB {inbox}.* 1")
    # Only the first filter could match the subjects of other scenarios.
    observer = scene.bare("SUB _INBOX.> 1", f"SUB *.{scene.name}.* 2", f"SUB _INBOX.*.{scene.name} 3", f"SUB {scene.name} 4")
    scene.bare().do(pub(f"{inbox}.{scene.name}", b"secret"), pub(scene.name, b"end"))
    expect("the owner's message", owner.message().body, b"secret")
    expect("the observer's messages", observer.bodies(), [])


@scenario
def wildcard_messages(scene: Scene) -> None:
    """A message whose subject has a wildcard reaches nobody."""
    reader = scene.bare(f"SUB {scene.name}.> 1", f"SUB {scene.name}.* 2", f"SUB {scene.name} 3")
    scene.bare().do(pub(f"{scene.name}.*", b"one"), pub(f"{scene.name}.>", b"rest"), pub(scene.name, b"end"))
    expect("the messages", reader.bodies(), [])


@scenario
def many_tokens(scene: Scene) -> None:
    """A subject may have 200 tokens. With more, SUB gets `Invalid Subject`, and a message reaches nobody."""
    longest = scene.name + ".a" * 199
    reader = scene.bare(f"SUB {scene.name}.> 1", f"SUB {longest} 2")
    expect("the answer", reader.ask(f"SUB {longest}.a 3"), ["-ERR 'Invalid Subject'"])
    scene.bare().do(pub(f"{longest}.a", b"201"), pub(longest, b"200"), pub(f"{scene.name}.a", b"end"))
    expect("the messages", reader.bodies(), ["200", "200"])


@scenario
def reserved_headers(scene: Scene) -> None:
    """Headers that begin with `Walser-` are removed in any spelling, except those that callers may send."""
    kept = {"Walser-Errors": "typed", "Walser-Callback": "_INBOX.x", "Walser-Chain": "a", "Color": "red"}
    forged = {
        "Walser-Principal": "User:admin",
        "walser-state": "MQ==",
        "WALSER-EPOCH": "9",
        "Walser-Offset": "1",
        "Walser-New": "x",
    }
    block = "".join(f"{name}: {value}\r\n" for name, value in (forged | kept).items())
    reader = scene.bare(f"SUB {scene.name} 1")
    scene.bare().do(pub(scene.name, b"hello", block=f"NATS/1.0\r\n{block}\r\n".encode()))
    frame = reader.message()
    expect("the message", (frame.headers, frame.body), ({"NATS/1.0": ""} | kept, b"hello"))


@scenario
def reserved_subjects(scene: Scene) -> None:
    """A client cannot send a notice below `$ACTOR`."""
    reader = scene.bare("SUB $ACTOR.> 1", f"SUB {scene.name} 2")
    scene.bare().ask(pub("$ACTOR.activated", b"forged"), pub(scene.name, b"end"))
    expect("the messages", reader.bodies(), [])
