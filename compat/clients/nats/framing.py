"""Single frames of the core protocol, which Walser and nats-server have to treat alike."""

import re
import time

from clients.nats.scene import Scene, scenario
from clients.nats.wire import CLOSED, pub
from harness.lab import expect, until

BLOCK = b"NATS/1.0\r\nColor: red\r\ncolor:blue\r\nColor:  green \r\n\r\n"
MIB = 1 << 20


def refusal(scene: Scene, data: str | bytes, **options: object) -> list[str]:
    """What a new connection gets for these bytes."""
    return scene.bare(node=None, **options).ask(data)


@scenario
def greeting(scene: Scene) -> None:
    """INFO has the fields that the clients need."""
    client = scene.dial()
    info = client.infos[0]
    expect("missing fields", {"server_id", "server_name", "version", "go", "host", "port"} - set(info), set())
    expect("a version of three numbers", bool(re.fullmatch(r"\d+\.\d+\.\d+", info["version"])) or info["version"], True)
    expect("proto, headers and max_payload", (info["proto"], info["headers"], info["max_payload"]), (1, True, MIB))
    # The peer runs without JetStream.
    is_walser = info["server_name"].startswith("walser-")
    expect("jetstream and walser_version", (info.get("jetstream", False), "walser_version" in info), (is_walser, is_walser))
    client.hello()
    client.send("PING")
    expect("the first answer", getattr(client.next_frame(10), "line", None), "PONG")


@scenario
def verbose(scene: Scene) -> None:
    """With `verbose`, each of CONNECT, SUB, PUB, HPUB and UNSUB gets `+OK`, and PING does not."""
    client = scene.dial()
    client.hello(verbose=True)
    expect("the answer to CONNECT", client.ask(), ["+OK"])
    for command in (f"SUB {scene.name}.a 1", pub(scene.name), pub(scene.name, block=BLOCK), "UNSUB 1"):
        expect(f"the answer to {command!r}", client.ask(command), ["+OK"])
    client.do("PONG")


@scenario
def defaults(scene: Scene) -> None:
    """An empty CONNECT is verbose and has echo. Unknown options are ignored."""
    for options in ("{}", '{"unknown": [1, {"a": null}], "name": "caf\\u00e9"}'):
        lines = scene.dial().ask(f"CONNECT {options}", f"SUB {scene.name} 1", pub(scene.name))
        expect(f"the answers after CONNECT {options}", sorted(lines), ["+OK", "+OK", "+OK", f"MSG {scene.name} 1 0"])


@scenario
def without_connect(scene: Scene) -> None:
    """Without logins, a client may leave out CONNECT, as people do in telnet."""
    expect("the answers", sorted(scene.dial().ask(f"SUB {scene.name} 1", pub(scene.name))), ["+OK", "+OK", f"MSG {scene.name} 1 0"])


@scenario
def pedantic(scene: Scene) -> None:
    """With `pedantic`, a bad subject in PUB gets `Invalid Publish Subject`, and the connection stays."""
    for tail in ("*", ">", ".a"):
        expect(f"the answer to the tail {tail}", refusal(scene, pub(f"{scene.name}.{tail}"), pedantic=True),
               ["-ERR 'Invalid Publish Subject'"])
    scene.bare().do(pub(f"{scene.name}.*"))


@scenario
def no_echo(scene: Scene) -> None:
    """With `echo: false`, a client misses its own messages, also in a queue group. Others get them."""
    quiet, other = scene.bare(f"SUB {scene.name} 1", f"SUB {scene.name} q 2", echo=False), scene.bare(f"SUB {scene.name} q 1")
    quiet.do(*[pub(scene.name, b"own")] * 20, pub(scene.name, b"end"))
    expect("the other member's messages", other.bodies(), ["own"] * 20)
    other.send(pub(scene.name, b"end"))
    expect("its own messages", quiet.bodies(), [])


@scenario
def message_lines(scene: Scene) -> None:
    """MSG has the subject, the sid, the reply subject and the size. Each matching subscription gets a copy."""
    name = scene.name
    reader = scene.bare(f"SUB {name}.a first", f"SUB {name}.* 2", f"SUB {name}.a 003")
    scene.bare().do(pub(f"{name}.a", b"hello", f"{name}-reply"), pub(f"{name}.b", b"end"))
    expect(
        "the lines",
        sorted(it.line for it in reader.before()),
        [f"MSG {name}.a {sid} {name}-reply 5" for sid in ("003", "2", "first")],
    )


@scenario
def matching(scene: Scene) -> None:
    """`*` matches one token and `>` one or more. Inside a token they are plain characters, and case matters."""
    subjects = ["a", "A", "a.b", "a.b.c", "x.b", "a*", "é"]
    filters = {"a": "a", "*": "a A a* é", "a.*": "a.b", "*.b": "a.b x.b", "a.>": "a.b a.b.c", "*.*.>": "a.b.c", "a*": "a*",
               "a.b>": "", ">": " ".join(subjects)}
    reader = scene.bare(f"SUB {scene.name} end", *(f"SUB {scene.name}.{it} {it}" for it in filters))
    scene.bare().do(*(pub(f"{scene.name}.{it}", it.encode()) for it in subjects), pub(scene.name, b"end"))
    frames = reader.before()
    for sid, wanted in filters.items():
        expect(f"the matches of {sid}", [it.body.decode() for it in frames if it.words[2] == sid], wanted.split())


@scenario
def groups(scene: Scene) -> None:
    """One member of each queue group gets a message, also if the members have different filters."""
    name = scene.name
    members = [scene.bare(f"SUB {name}.{tail} one one", f"SUB {name}.a two two", f"SUB {name} end") for tail in "a*>"]
    scene.bare().do(*(pub(f"{name}.a", b"%d" % it) for it in range(100)), pub(name, b"end"))
    frames = [frame for member in members for frame in member.before()]
    for group in ("one", "two"):
        expect(f"the messages of group {group}", sorted(int(it.body) for it in frames if it.words[2] == group), list(range(100)))


@scenario
def unsubscribe_after(scene: Scene) -> None:
    """The maximum of UNSUB counts from the SUB. One that is already reached ends the subscription at once."""
    name = scene.name
    reader, writer = scene.bare(f"SUB {name}.a 1", f"SUB {name}.b 2", f"SUB {name} 3"), scene.bare()
    writer.do(*[pub(f"{name}.a", b"a"), pub(f"{name}.b", b"b")] * 2, pub(name, b"end"))
    expect("the first messages", reader.bodies(), list("abab"))
    reader.do("UNSUB 1 5", "UNSUB 2 2")
    writer.do(*[pub(f"{name}.a", b"a"), pub(f"{name}.b", b"b")] * 10, pub(name, b"end"))
    expect("the later messages", reader.bodies(), list("aaa"))


@scenario
def sids(scene: Scene) -> None:
    """An unknown sid in UNSUB and a used one in SUB are ignored. A sid is free again after UNSUB."""
    name = scene.name
    reader, writer = scene.bare("UNSUB 9", f"SUB {name}.a 1", f"SUB {name}.b 1", f"SUB {name} 2"), scene.bare()
    for wanted in "ab":
        writer.do(pub(f"{name}.a", b"a"), pub(f"{name}.b", b"b"), pub(name, b"end"))
        expect("the messages", reader.bodies(), [wanted])
        reader.do("UNSUB 1", f"SUB {name}.b 1")


@scenario
def header_blocks(scene: Scene) -> None:
    """Headers arrive byte for byte. A client without `headers` gets the payload alone."""
    modern, old = scene.bare(f"SUB {scene.name} 1"), scene.bare(f"SUB {scene.name} 1", headers=False, no_responders=False)
    writer = scene.bare()
    for block, body in ((BLOCK, b"hello"), (BLOCK, b""), (b"NATS/1.0 404 Not Here\r\n\r\n", b"x")):
        writer.do(pub(scene.name, body, block=block))
        frame = modern.message()
        expect("the message with headers", (frame.words[0], frame.block, frame.body), ("HMSG", block, body))
        frame = old.message()
        expect("the message without them", (frame.line, frame.body), (f"MSG {scene.name} 1 {len(body)}", body))


@scenario
def status_503(scene: Scene) -> None:
    """A request to nobody gets an empty message with the status 503, but only with `no_responders`."""
    inbox = f"_INBOX.{scene.name}"
    client = scene.bare(f"SUB {inbox}.* 7")
    client.send(pub(scene.name, b"x", f"{inbox}.1"))
    frame = client.message()
    expect("the answer", (frame.words[:3], frame.headers["NATS/1.0"], frame.body), (["HMSG", f"{inbox}.1", "7"], "503", b""))
    client = scene.bare(f"SUB {inbox}-2 1", no_responders=False)
    client.do(pub(scene.name, b"x", f"{inbox}-2"))
    expect("the answer without the option", client.poll(), None)


@scenario
def status_503_needs_headers(scene: Scene) -> None:
    """`no_responders` without `headers` ends the connection."""
    client = scene.dial()
    client.hello(headers=False)
    expect("the answer", [client.read().line, client.read().line], ["-ERR 'no responders requires headers support'", CLOSED])


@scenario
def spelling(scene: Scene) -> None:
    """Verbs may have any case, and tabs or several spaces may separate the arguments."""
    name, client = scene.name, scene.dial()
    lines = client.ask('connect\t{"verbose": false, "headers": true}', f"sub\t{name} \t q\t1", f"Pub  {name}\t2 \r\nhi", "pong",
                       f"hPuB\t{name}  r\t12\t12\r\nNATS/1.0\r\n\r\n", "unsub\t1", pub(name))
    expect("the answers", lines, [f"MSG {name} 1 2", f"HMSG {name} 1 r 12 12"])
    client.send("ping")
    expect("the answer to ping", client.read().line, "PONG")


@scenario
def split_writes(scene: Scene) -> None:
    """Commands may arrive byte by byte. A payload may look like a command."""
    client, body = scene.bare(), b"\r\nPING\r\n\0\xff"
    for byte in f"SUB {scene.name} 1\r\n".encode() + pub(scene.name, body) + pub(scene.name, body, "r", BLOCK):
        client.send(bytes([byte]))
        time.sleep(0.002)
    expect("the messages", [(it.block, it.body) for it in (client.message(), client.message())], [(b"", body), (BLOCK, body)])
    client.do()


@scenario
def ping_order(scene: Scene) -> None:
    """A PONG follows the messages of all earlier commands, and nothing follows the PONG after an UNSUB."""
    client = scene.bare()
    commands: list[str | bytes] = [f"SUB {scene.name} 1", pub(scene.name), "UNSUB 1", "PING", pub(scene.name), "PING"]
    client.send(*commands * 50)
    expect("the verbs", [client.read().words[0] for _ in range(150)], ["MSG", "PONG", "PONG"] * 50)


@scenario
def flushed_interest(scene: Scene) -> None:
    """After a flush, a subscription gets the next message from any node."""
    reader, writers = scene.bare(), [scene.bare(), scene.bare()]
    for number in range(100):
        reader.do(f"SUB {scene.name}.{number} {'q' * (number % 3)} {number}", f"UNSUB {number - 1}")
        writers[number % 2].send(pub(f"{scene.name}.{number}"))
        expect("the sid", reader.message().words[2], str(number))


@scenario
def lost_interest(scene: Scene) -> None:
    """The subscriptions of a closed connection end."""
    def is_refused() -> bool:
        caller.send(pub(scene.name, reply=f"_INBOX.{scene.name}"))
        return caller.poll() is not None

    reader, caller = scene.bare(f"SUB {scene.name} 1", f"SUB {scene.name} q 2"), scene.bare(f"SUB _INBOX.{scene.name} 1")
    expect("a 503 while the subscriber is there", is_refused(), False)
    reader.close()
    until("a 503", is_refused)


@scenario
def largest_message(scene: Scene) -> None:
    """A message may have 1 MiB with its headers. A larger one gets `Maximum Payload Violation`."""
    reader, body = scene.bare(f"SUB {scene.name} 1"), (bytes(range(256)) * 4096)[len(BLOCK):]
    scene.bare().do(pub(scene.name, body, block=BLOCK))
    expect("whether the payload is unchanged", reader.message().body == body, True)
    for line in (f"PUB {scene.name} {MIB + 1}", f"HPUB {scene.name} 12 {MIB + 1}"):
        expect(f"the answer to {line}", refusal(scene, line), ["-ERR 'Maximum Payload Violation'", CLOSED])


@scenario
def longest_line(scene: Scene) -> None:
    """A line above 4,096 bytes gets `Maximum Control Line Exceeded`, also before its end."""
    scene.bare(f"SUB {scene.name}.{'x' * 4000} 1")
    for end in (b" 1\r\n", b""):
        client = scene.bare()
        client.send(b"SUB " + b"x" * 5000 + end)
        # nats-server writes this text in lower case, unlike its documentation.
        expect("the answer", [client.read().line.lower(), client.read().line], ["-err 'maximum control line exceeded'", CLOSED])


@scenario
def bad_filters(scene: Scene) -> None:
    """A bad subject in SUB gets `Invalid Subject`, and the connection stays."""
    for subject in ("a..b", ".a", "a.", "a.>.b", "."):
        expect(f"the answer to SUB {subject}", refusal(scene, f"SUB {subject} 1"), ["-ERR 'Invalid Subject'"])


@scenario
def unknown_verbs(scene: Scene) -> None:
    """An unknown verb gets `Unknown Protocol Operation`, and the connection ends."""
    for line in ("HELLO", "GET / HTTP/1.1", "PUBLISH a 0", "MSG a 1 0", "\0\1\2"):
        expect(f"the answer to {line!r}", refusal(scene, line), ["-ERR 'Unknown Protocol Operation'", CLOSED])


@scenario
def bad_arguments(scene: Scene) -> None:
    """Bad arguments, sizes or JSON end the connection, and deliver nothing."""
    name = scene.name
    reader = scene.bare(f"SUB {name} 1")
    for text in (f"PUB {name}", f"PUB {name} -1", f"PUB {name} x", f"PUB {name} a b 0\r\n", f"PUB {name} {'9' * 30}",
                 f"PUB {name} 2\r\nlonger", f"HPUB {name} 13 12\r\nNATS/1.0\r\n\r\n", f"SUB {name}", f"SUB {name} a b c",
                 "UNSUB 1 2 3"):
        expect(f"the last answer to {text!r}", refusal(scene, text)[-1:], [CLOSED])
    expect("the last answer to bad JSON", scene.dial().ask("CONNECT {")[-1:], [CLOSED])
    cut = scene.bare()
    cut.send(pub(name, b"unfinished")[:-5])
    cut.close()
    expect("what the subscriber gets", reader.poll(), None)
