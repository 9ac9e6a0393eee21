"""Draws arbitrary messages, and says under which name a header arrives. The rules are those of docs/guide/messages.md."""

import string
from random import Random

from clients.pairs.protocols import HEADERS, Message

# The prefix with which a protocol stores a header that has a reserved name, and which its consumers do not see.
ESCAPES = {"amqp": "amqp.user.", "amqp10": "amqp.user.", "stomp": "amqp.user.", "mqtt": "mqtt.user.", "nats": "nats."}
RESERVED = ["amqp.priority", "amqp.user.x", "mqtt.retain", "mqtt.user.x", "rocketmq.tag", "__dlq.errors.topic"]
LOOK_RESERVED = ["__TypeId__", "amqp", "mqtt-x", "content-type-x", "reply-to-x", "correlation-ids"]
CHARACTERS = string.ascii_letters + string.digits + string.punctuation + " äß中😀"
# Their clients refuse to send an empty body.
NEED_A_BODY = ("rocketmq", "remoting")


def draw_body(dice: Random, writer: str) -> bytes:
    """Bytes that resemble a frame, a text or nothing, in any length."""
    special = [b"\0", b"\r\n", b"a\rb\r\n\r\n", b"\xef\xbb\xbf{}", b"\x1f\x8b\x08", b"\0Sw\xa1\1a", bytes(range(256))]
    empty = [] if writer in NEED_A_BODY else [b""] * 2
    return dice.choice([*special, *empty, *(dice.randbytes(dice.randint(1, most)) for most in (16, 5_000, 300_000))])


def draw(dice: Random, writer: str) -> Message:
    """A message with a trace context and some further headers."""
    names = dice.sample(LOOK_RESERVED, 2) + dice.sample(RESERVED, 2 * (writer in ESCAPES))
    names += ["h" + "".join(dice.choices(string.ascii_letters + string.digits + "-_.", k=dice.randint(3, 40))) for _ in range(3)]
    headers = {name: f"<{''.join(dice.choices(CHARACTERS, k=dice.choice([0, 5, 300])))}>" for name in names}
    return Message(draw_body(dice, writer), "application/x-pair", f"id-{dice.getrandbits(32)}", HEADERS | headers)


def arriving_name(name: str, writer: str, reader: str) -> str:
    """The name under which the reader sees a header of the writer."""
    is_escaped = name in RESERVED and ESCAPES[writer] != ESCAPES.get(reader)
    return ESCAPES[writer] + name if is_escaped else name


def is_leaked(name: str, reader: str) -> bool:
    """Whether a header is one of AMQP's own, and the reader is one that gets messages instead of records."""
    return reader not in ("kafka", "http") and name.startswith("amqp.") and not name.startswith("amqp.user.")
