"""Lets the program for rhea use pika: `declare NAME`, `publish NAME BODY` or `get NAME`, which prints the body and `from`."""

import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

import pika

from harness.scenarios import Scene


def main(action: str, name: str, body: str = "") -> None:
    """A declared queue is bound to amq.direct by its name, and sends dead letters to NAME-dead."""
    with ExitStack() as cleanup:
        scene = Scene("", cleanup)
        scene.name = name
        if action == "declare":
            scene.channel.queue_bind(scene.declare(arguments=scene.dead_letters()), "amq.direct", name)
        elif action == "publish":
            scene.channel.basic_publish("", name, body.encode(), pika.BasicProperties(headers={"from": "pika"}))
        else:
            _, properties, found = scene.get()
            print(found.decode(), (properties.headers or {}).get("from"), end="")


if __name__ == "__main__":
    main(*sys.argv[1:])
