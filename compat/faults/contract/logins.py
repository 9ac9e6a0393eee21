"""The users of a cluster with logins. Each thread of a worker is one of them, and the driver is `admin`."""

import base64
import threading
from pathlib import Path
from typing import NamedTuple

# The writers and the readers of the live lanes, all other clients, and a user with no rule.
WRITER, READER, BYSTANDER, STRANGER = "writer", "reader", "bystander", "stranger"
PASSWORD = "correct-horse"
KAFKA_PORT, MANAGEMENT_PORT = 9093, 15672
THREAD = threading.local()


class Login(NamedTuple):
    """`key` is the secret of RocketMQ, which is empty on a cluster without logins."""

    user: str
    key: str


def key_file(home: Path, user: str) -> Path:
    """The driver writes it with each new password."""
    return home / f"{user}.key"


def own() -> Login:
    """The login of this thread."""
    file = key_file(Path.home(), THREAD.user)
    return Login(THREAD.prefix + THREAD.user, file.read_text(encoding="utf-8") if file.exists() else "")


def basic() -> dict[str, str]:
    """The same as a header of HTTP."""
    return {"authorization": "Basic " + base64.b64encode(f"{getattr(THREAD, 'user', 'admin')}:{PASSWORD}".encode()).decode()}
