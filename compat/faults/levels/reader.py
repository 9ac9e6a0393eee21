"""The reader of one choice: `reader.py BOOTSTRAP TOPIC CHOICE DATABASE`. Its effect is a row for each message.

After SIGUSR1, it dies at its worst moment: between its commit in the database and that in the broker.
"""

import os
import signal
import sqlite3
import sys
import threading
from contextlib import suppress
from pathlib import Path

sys.path[:] = [*sys.path[1:], *(str(Path(__file__).resolve().parents[3] / it) for it in ("compat", "packaging/python"))]

import confluent_kafka as kafka
import walser

from faults.chaos.clients.confluent import PATIENCE
from faults.levels.choices import CHOICES


def main(bootstrap: str, topic: str, name: str, file: str) -> None:
    """Reads until it is killed."""
    is_doomed, choice, database = threading.Event(), CHOICES[name], sqlite3.connect(file)
    signal.signal(signal.SIGUSR1, lambda *_: is_doomed.set())
    inbox = walser.Inbox(database, name)
    inbox.create()
    consumer = kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "group.instance.id": "reader", "log_level": 0,
                               "enable.auto.commit": False, "auto.offset.reset": "earliest", **PATIENCE})
    consumer.subscribe([topic])
    while True:
        if not (records := [it for it in consumer.consume(1000, 0.1) if not it.error()]):
            continue
        # A reader that cannot commit first must drop its messages.
        with suppress(kafka.KafkaException):
            if choice.commits_first:
                consumer.commit(asynchronous=False)
                if is_doomed.is_set():
                    os.kill(os.getpid(), signal.SIGKILL)
            with database:
                database.executemany("INSERT INTO effects VALUES (?)", [
                    (int(it.value()),) for it in records if not choice.has_inbox or inbox.is_new(walser.message_id(it))])
            if not choice.commits_first:
                if is_doomed.is_set():
                    os.kill(os.getpid(), signal.SIGKILL)
                consumer.commit(asynchronous=False)


if __name__ == "__main__":
    main(*sys.argv[1:])
