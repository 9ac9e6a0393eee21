"""Times the lists with 10,000 queues and 10,000 connections. Only their lengths are checked."""

import json
import resource
import time

from harness.lab import expect
from tools.insight.clients import Lab

COUNT = 10_000


def size(lab: Lab) -> None:
    """Every tenth queue has a message."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    lab.start()
    queues = [{"name": f"q{it}", "vhost": "/", "durable": True, "auto_delete": False, "arguments": {}} for it in range(COUNT)]
    for first in range(0, COUNT, 500):
        (lab.work / "queues.json").write_text(json.dumps({"queues": queues[first:first + 500]}))
        lab.walser("amqp", "import", str(lab.work / "queues.json"))
    channel = lab.channel()
    for number in range(0, COUNT, 10):
        channel.basic_publish("", f"q{number}", "waits")
    for number in range(COUNT):
        lab.talk("nats", b'CONNECT {"verbose":false}\r\nSUB s%d 1\r\nPING\r\n' % number, b"PONG")
    for command in ("connection list --protocol=nats", "connection list --protocol=nats --busiest", "backlog --kind=queue"):
        seconds = []
        for _ in range(3):
            # A node uses a count again for up to ten seconds.
            time.sleep(11 * command.startswith("backlog"))
            began = time.monotonic()
            expect(f"the rows of {command}", lab.walser(*command.split())["total"], COUNT)
            seconds.append(f"{time.monotonic() - began:.2f}")
        print(f"  {command}: {', '.join(seconds)} s", flush=True)
