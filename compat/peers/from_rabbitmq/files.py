"""Importing definitions files in the forms in which people save them."""

import base64
import codecs
import hashlib
import json
from typing import Any

from harness.lab import expect
from peers.from_rabbitmq.servers import Lab, settles

SECRET = "pässword"
SALT = b"salt"


def user(name: str, algorithm: str) -> dict[str, Any]:
    """A user with a hash in RabbitMQ's form."""
    hashed = base64.b64encode(SALT + hashlib.new(algorithm, SALT + SECRET.encode()).digest()).decode()
    return {"name": name, "password_hash": hashed, "hashing_algorithm": f"rabbit_password_hashing_{algorithm}", "tags": ["management"]}


DEFINITIONS = {
    "vhosts": [{"name": "büro", "metadata": {"default_queue_type": "quorum"}}],
    "users": [user("ann", "sha256"), user("bob", "sha512")],
    "permissions": [{"user": name, "vhost": "büro", "configure": "", "write": "", "read": "^auftr"} for name in ("ann", "bob")],
    "policies": [{"vhost": "büro", "name": "all", "pattern": "", "apply-to": "queues", "priority": 0,
                  "definition": {"max-length": 9, "ha-mode": "all"}}],
    "parameters": [{"vhost": "büro", "component": "shovel", "name": "to-paris", "value": {}}],
    "queues": [{"vhost": "büro", "name": "aufträge", "durable": True, "auto_delete": False, "arguments": {"x-queue-type": "quorum"}}],
    "exchanges": [{"vhost": "büro", "name": "later", "type": "x-delayed-message", "durable": True, "auto_delete": False,
                   "internal": False, "arguments": {"x-delayed-type": "direct"}}],
    "bindings": [{"vhost": "büro", "source": "later", "destination": "aufträge", "destination_type": "queue", "routing_key": "k",
                  "arguments": {}}],
}
TEXT = json.dumps(DEFINITIONS, indent=2, ensure_ascii=False)
WINDOWS = TEXT.replace("\n", "\r\n") + "\r\n"
FORMS = {"plain": TEXT.encode(), "crlf": WINDOWS.encode(), "bom": codecs.BOM_UTF8 + WINDOWS.encode(),
         "utf-16-le": codecs.BOM_UTF16_LE + WINDOWS.encode("utf-16-le"), "utf-16-be": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be")}


def files(lab: Lab) -> None:
    """A dry run predicts the import and changes nothing. Neither does a second import, or that of an export."""
    server = lab.open(is_secured=True)
    for name, content in FORMS.items():
        (lab.work / name).write_bytes(content)
    empty = lab.walser("amqp", "export")
    plans = [lab.walser("amqp", "import", str(lab.work / name), "--dry-run") for name in FORMS]
    expect("the plans of all forms", plans, plans[:1] * len(FORMS))
    expect("whether a note names the shovel", any("to-paris" in it for it in plans[0]["notes"]), True)
    for name, content in {"cut": FORMS["plain"][:-20], "latin-1": TEXT.encode("latin-1"), "list": b"[]", "empty": b""}.items():
        (lab.work / name).write_bytes(content)
        expect(f"whether the file {name} is refused", lab.run("amqp", "import", str(lab.work / name)).returncode != 0, True)
    expect("the definitions after dry runs and refusals", lab.walser("amqp", "export"), empty)

    expect("the import", lab.walser("amqp", "import", str(lab.work / "utf-16-le")), plans[0])
    settles("the logins", lambda: [server.attempt(lambda it: it.basic_get("aufträge"), (name, SECRET), "büro")
                                   for name in ("ann", "bob")], ["ok", "ok"])
    full = lab.walser("amqp", "export")
    for file in (*(str(lab.work / name) for name in FORMS), lab.save(full)):
        again = lab.walser("amqp", "import", file)
        expect(f"what {file} adds or refuses", (again["added"], again["refused"]), (0, []))
    expect("the definitions after further imports", lab.walser("amqp", "export"), full)
