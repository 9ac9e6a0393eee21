"""RabbitMQ's usual tools against Walser: rabbitmqadmin 1, Flower and Spring AMQP."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from harness import brokers, install, rabbitmq
from harness.cache import Tool
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, from_conda, until
from peers.from_rabbitmq.servers import Lab, send, settles

HERE = Path(__file__).resolve().parent
POM = HERE.parents[1] / "clients" / "amqp" / "java" / "pom.xml"
PROGRAM = HERE / "java" / "Delayed.java"


def build_spring(directory: Path) -> None:
    """Fetches Spring AMQP, and compiles the program."""
    install.jdk()
    install.need("mvn", "maven")
    shutil.copy(POM, directory)
    install.jars("Spring AMQP", directory)
    install.run("the program for Spring AMQP", ["javac", "-proc:none", "-cp", "lib/*", "-d", ".", str(PROGRAM)], cwd=directory)


SPRING = Tool("spring-delayed", [POM, PROGRAM], build_spring)
FLOWER = install.python_tool("flower", HERE / "requirements.txt")


def output(*command: object) -> str:
    """What a program prints. It has to succeed."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, timeout=2 * PATIENCE_SECONDS)
    expect(" ".join(map(str, command[-4:])), done.returncode and (done.stdout + done.stderr)[-280:], 0)
    return done.stdout


def rabbitmqadmin(lab: Lab) -> None:
    """The script that comes with the management plugin declares, lists, publishes, gets, exports and deletes."""
    script = next(from_conda(rabbitmq.PIN).glob("lib/rabbitmq/plugins/rabbitmq_management-*/priv/www/cli/rabbitmqadmin"))
    server = lab.open(is_secured=True)

    def run(words: str) -> str:
        return output(sys.executable, script, "--host=127.0.0.1", f"--port={server.management}", "--username=admin", f"--password={PASSWORD}",
                      "--ssl", f"--ssl-ca-cert-file={lab.login['WALSER_CA']}", *words.split())

    def rows(words: str, *names: str) -> list[tuple[Any, ...]]:
        return [tuple(row.get(name) for name in names) for row in json.loads(run(f"--format=raw_json {words}"))]

    for words in ("vhost name=shop", "user name=ann password=a-long-password tags=management",
                  "permission vhost=shop user=ann configure=.* write=.* read=.*", "-V shop exchange name=x type=topic",
                  "-V shop queue name=work durable=true queue_type=quorum", "-V shop binding source=x destination=work routing_key=a.*",
                  '-V shop policy name=short pattern=^work definition={"max-length":5} apply-to=queues priority=2'):
        run(f"declare {words}")
    expect("publishing", run("-V shop publish exchange=x routing_key=a.b payload=hello").strip(), "Message published")
    expect("publishing in vain", run("-V shop publish exchange=x routing_key=b payload=lost").strip(), "Message published but NOT routed")
    settles("the queues", lambda: rows("list queues", "name", "messages", "policy", "type"), [("work", 1, "short", "quorum")])
    expect("the message", rows("-V shop get queue=work ackmode=ack_requeue_true", "payload", "routing_key"), [("hello", "a.b")])
    for kind, word in {"vhosts": "shop", "exchanges": "amq.topic", "queues": "work", "bindings": "a.*", "users": "ann", "permissions": "ann",
                       "policies": "short", "nodes": "walser@", "connections": "", "consumers": ""}.items():
        expect(f"whether the table of {kind} has {word}", word in run(f"list {kind}"), True)
    run("show overview")
    run("-V shop purge queue name=work")
    settles("the purged queue", lambda: rows("list queues", "messages"), [(0,)])
    run(f"export {lab.work / 'exported.json'}")
    for words in ("-V shop binding source=x destination=work destination_type=queue properties_key=a.%2A", "-V shop policy name=short",
                  "-V shop queue name=work", "-V shop exchange name=x", "permission vhost=shop user=ann", "user name=ann", "vhost name=shop"):
        run(f"delete {words}")
    expect("the queues after deleting", rows("list queues", "name"), [])
    run(f"import {lab.work / 'exported.json'}")
    settles("the queues after importing", lambda: rows("list queues", "name", "policy"), [("work", "short")])


def flower(lab: Lab) -> None:
    """Flower's broker page shows the tasks that wait in Celery's queue."""
    program, server, port = FLOWER.ready() / "bin" / "python", lab.open(), brokers.free_port()
    channel = server.channel()
    channel.queue_declare("celery", durable=True)
    for _ in range(7):
        send(channel, "", "celery", "task")
    log = lab.cleanup.enter_context((lab.work / "flower.log").open("wb"))
    process = subprocess.Popen(
        [program, "-m", "celery", f"--broker=amqp://guest:guest@127.0.0.1:{server.amqp}//", "flower", "--address=127.0.0.1", f"--port={port}",
         f"--broker_api=http://guest:guest@127.0.0.1:{server.management}/api/"],
        env=os.environ | {"FLOWER_UNAUTHENTICATED_API": "true"}, stdout=log, stderr=log, cwd=lab.work, start_new_session=True)
    lab.cleanup.callback(brokers.kill_group, process)
    until("Flower", lambda: brokers.listening(port))

    def page(path: str) -> str:
        with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=PATIENCE_SECONDS) as answer:
            return str(answer.read().decode())

    settles("Flower's queues", lambda: [(it["name"], it.get("messages")) for it in json.loads(page("api/queues/length"))["active_queues"]],
            [("celery", 7)])
    text = "".join(page("broker").split())
    expect("whether the broker page shows the queue", ("celery" in text, text.count(">7<")), (True, 2))


def spring(lab: Lab) -> None:
    """Spring AMQP declares a delayed exchange, and reads the delay of each message."""
    home, server = SPRING.ready(), lab.open()
    lines = output("java", *install.JVM_OPTIONS, "-cp", f"{home}:{home}/lib/*", "Delayed", f"amqp://127.0.0.1:{server.amqp}")
    expect("the messages", lines.replace("-", "").splitlines(), ["after 1000: 1000", "after 3000: 3000"])
