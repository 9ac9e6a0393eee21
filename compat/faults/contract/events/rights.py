"""Events of rights: the readers and then the writers of the live lanes lose theirs, and get them back.

The clients keep their connections and their old passwords, and go on trying.
"""

import hashlib
import json
import os
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from pathlib import Path

from faults.contract import api, clients, guarantees, history, logins
from faults.contract.events.event import Event
from faults.contract.history import Span
from faults.contract.machine import Machine
from faults.contract.stage import Stage
from faults.contract.ways import table
from faults.contract.ways.table import IMPORTED, LIVE

# A change has to hold on all nodes after so long.
GRACE_SECONDS = 1
TRYING_SECONDS = 4
ALL = ("--all", "--topic=*", "--topic=@management", "--group=*", "--transactional-id=*", "--notify=*")
SUBSCRIPTIONS = ("mqtt-qos1", "mqtt-qos2", "mqtt-share", "stored-event")
NO_TROUBLE = "A denial is no trouble of the cluster. The audit log has it."
# Changes the rights of a user.
Change = Callable[[Stage, Machine, str], None]


def build(stage: Stage) -> None:
    """Clients get a listener with a login. The nodes and the driver keep the one without."""
    for node in stage.machines:
        node.settings |= {"listeners": f"PLAINTEXT://{node.bootstrap},SASL_PLAINTEXT://{node.host}:{logins.KAFKA_PORT}",
                          "inter.broker.listener.name": "PLAINTEXT", "super.users": "User:admin;User:ANONYMOUS",
                          "sasl.enabled.mechanisms": "SCRAM-SHA-512", "admin.password": logins.PASSWORD,
                          "amqp.management.listeners": f"{node.host}:{logins.MANAGEMENT_PORT}",
                          # All clients have one address.
                          "connection.failed.authentication.delay.ms": "0"}


def with_password(node: Machine, address: str, *words: str, password: str = logins.PASSWORD) -> str:
    """Runs `walser user`; raises OSError."""
    done = subprocess.run([node.setup.binary, "user", *words, "--password-stdin", "-b", address], input=password, text=True,
                          capture_output=True, check=False)
    if done.returncode:
        raise OSError(done.stderr)
    return done.stdout


def with_twin(user: str) -> tuple[str, str]:
    """Whatever happens to a user happens to its twin, which has an imported hash."""
    return user, IMPORTED + user


def admit(node: Machine, user: str, home: Path) -> None:
    """Gives a user the password that its clients have."""
    if user.startswith(IMPORTED):
        # A hash cannot replace a password.
        api.ask(node.host, f"DELETE users/{user}")
        hashed = b64encode(b"salt" + hashlib.sha256(b"salt" + logins.PASSWORD.encode()).digest()).decode()
        api.ask(f"{node.host}:{logins.MANAGEMENT_PORT}", f"PUT /api/users/{user}", {"password_hash": hashed}).sure()
        return
    node.web(f"PUT users/{user}", {"password": logins.PASSWORD})
    home.mkdir(parents=True, exist_ok=True)
    (home / "login.properties").write_text("security.protocol=SASL_PLAINTEXT", encoding="utf-8")
    key = with_password(node, f"{node.host}:{logins.KAFKA_PORT}", "key", user, f"--command-config={home / 'login.properties'}")
    logins.key_file(home, user).write_text(key.strip(), encoding="utf-8")


def prepare(stage: Stage) -> None:
    """Three users and their twins may do everything with messages."""
    stage.nodes[0].output("quota", "set", "--ip=*", "--connections=10000")
    for user in with_twin(logins.WRITER) + with_twin(logins.READER) + with_twin(logins.BYSTANDER):
        restore_user(stage, stage.nodes[0], user)


def restore_password(stage: Stage, node: Machine, user: str) -> None:
    """The clients can log in again."""
    admit(node, user, stage.home)


def allow(_: Stage, node: Machine, user: str) -> None:
    """The user gets its rules."""
    node.output("acl", "allow", user, *ALL)


def remove_rules(_: Stage, node: Machine, user: str) -> None:
    """It loses them."""
    node.output("acl", "remove", user)


def narrow(verb: str, stage: Stage, node: Machine, user: str) -> None:
    """Adds or removes a denial for each live lane, in the terms of its protocol."""
    options = {"mqtt": "--mqtt={}/+", "nats": "--subject={}.key", "notice": "--notify={}", "schema": "--schema={}.*"}
    denied = [options.get(it.name, options.get(it.protocol, "--topic={}*")).format(it.lane(LIVE)) for it in stage.ways]
    # That reader also reads its topic over HTTP.
    node.output("acl", verb, user, "--all", "--topic=dlq.*", "--topic=stored-event-live", *denied)


def change_password(_: Stage, node: Machine, user: str) -> None:
    """The old one has leaked."""
    with_password(node, node.bootstrap, "password", user, password="another")


def delete(_: Stage, node: Machine, user: str) -> None:
    """Its rules end with it."""
    node.output("user", "delete", user, "--yes")


def make_again(stage: Stage, node: Machine, user: str) -> None:
    """The new user has the same name and password, and inherits no rule."""
    node.web(f"DELETE users/{user}")
    restore_password(stage, node, user)


def restore_user(stage: Stage, node: Machine, user: str) -> None:
    """The user has its password and its rules."""
    restore_password(stage, node, user)
    allow(stage, node, user)


def shut_out(changes: tuple[Change, Change], stage: Stage, node: Machine) -> None:
    """Rule 4: nothing that is sent meanwhile reaches a reader, and nothing of a writer is acknowledged."""
    lock, unlock = changes
    for user in logins.READER, logins.WRITER:
        # So the connections are idle, and the readers' requests wait.
        stage.rest()
        began = time.monotonic()
        for name in with_twin(user):
            lock(stage, node, name)
        time.sleep(GRACE_SECONDS)
        since = time.monotonic()
        stage.tell("work")
        stage.tell("hurry", 3)
        time.sleep(TRYING_SECONDS)
        for worker in stage.clients:
            stage.tried.add((worker.way.name, guarantees.RIGHTS))
            if any(it.deliveries for it in worker.live.since(since)):
                stage.blame(guarantees.RIGHTS, f"messages were delivered while the {user} was shut out", [worker.way])
            # Paho does not show that a PUBREC refuses.
            if user == logins.WRITER and worker.live.acknowledged(since) and worker.way.name != "mqtt-qos2":
                stage.blame(guarantees.RIGHTS, "messages were acknowledged while the writer was shut out", [worker.way])
        stage.wait(guarantees.GO_ON, f"takes no messages while another {user} is shut out", partial(has_written, since), ("waiting",))
        for name in with_twin(user):
            unlock(stage, node, name)
        stage.go_on(f"after the {user} has its rights again")
        # A session ends with its user, and a subscription passes over what a denial hides.
        if lock is not change_password:
            passing = [it for it in stage.ways if it.name in (SUBSCRIPTIONS if user == logins.READER else ("mqtt-qos2",))]
            stage.give_up(Span(began - 1, time.monotonic()), passing, lanes=(LIVE,))


def has_written(since: float, _: object, lane: history.History) -> bool:
    """Whether a message from then on is acknowledged."""
    return bool(lane.acknowledged(since))


def intrude(stage: Stage, node: Machine) -> None:
    """The stranger runs all clients, with the same groups and ids as the others. Those of the waiting lanes are free."""
    home = stage.home / logins.STRANGER
    for name in with_twin(logins.STRANGER):
        admit(node, name, home)
    strangers = [clients.Clients(way, [it.host for it in stage.nodes], home, 0) for way in stage.ways]
    try:
        time.sleep(3 * TRYING_SECONDS)
        stage.go_on("beside a stranger")
    finally:
        for worker in strangers:
            worker.kill()
    for worker in strangers:
        if any({history.SENT, history.ERROR} & lane.said.keys() for lane in worker.lanes):
            stage.tried.add((worker.way.name, guarantees.RIGHTS))
        for word in {history.ACKNOWLEDGED, history.DELIVERED} & {word for lane in worker.lanes for word in lane.said}:
            stage.blame(guarantees.RIGHTS, f"messages of a user with no rule were {word}", [worker.way])


def forge(stage: Stage, node: Machine) -> None:
    """A reader that sees the name as AMQP's `user-id` reports a message that nobody has sent."""
    # The properties of AMQP 0-9-1, with only `user-id`.
    claim = "\0\x10" + chr(len(history.FORGED_USER)) + history.FORGED_USER
    login = {"authorization": "Basic " + b64encode(f"{logins.BYSTANDER}:{logins.PASSWORD}".encode()).decode()}
    record = {"value": history.NOISE, "headers": [{"name": "amqp.properties", "value_base64": b64encode(claim.encode()).decode()}]}
    kafka = [str(node.setup.binary), "topic", "produce", "--json", f"--bootstrap-server={node.host}:{logins.KAFKA_PORT}",
             f"--user={logins.BYSTANDER}", f"--command-config={stage.home / 'login.properties'}"]
    queues = [way for way in stage.ways if way.store == table.QUEUE]
    for topic in (topic for way in queues for topic in way.topics()):
        api.ask(node.host, f"POST topics/{topic}/records", {"records": [record]}, login).sure()
        for compression in "none", "zstd":
            done = subprocess.run([*kafka, f"--compression={compression}", topic], input=json.dumps(record), text=True,
                                  env=os.environ | {"WALSER_PASSWORD": logins.PASSWORD}, capture_output=True, check=False)
            if done.returncode:
                raise OSError(done.stderr)
    stage.tried |= {(way.name, guarantees.RIGHTS) for way in queues}
    stage.go_on("after forged messages")


def event(name: str, about: str, play: Callable[[Stage, Machine], None]) -> Event:
    """An event on a cluster with logins."""
    return Event(name, about, play, NO_TROUBLE, leaves_whole=False, build=build, prepare=prepare)


EVENTS = [
    event("rule-removed", "A user loses all its rules.", partial(shut_out, (remove_rules, allow))),
    event("narrower-denial", "A user may use all topics, and is denied one name.",
          partial(shut_out, (partial(narrow, "deny"), partial(narrow, "remove")))),
    event("password-changed", "A user gets a new password.", partial(shut_out, (change_password, restore_user))),
    event("user-deleted", "A user is deleted.", partial(shut_out, (delete, restore_user))),
    event("user-made-again", "A user is deleted, and at once made again with the same password.",
          partial(shut_out, (make_again, allow))),
    event("no-rule", "A user with no rule runs every client.", intrude),
    event("forged-user", "A user writes to each queue's topic over HTTP and Kafka, with the `user-id` of another.", forge),
]
