"""Gives a page the Apache Kafka that its reader is moving from."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import brokers, install

PORT = "19092"


@contextmanager
def provided(commands: str, directory: Path) -> Iterator[dict[str, str]]:
    """Runs Kafka if the commands name its port, and yields the port that replaces it. `billing` has read one of two `orders`."""
    if PORT not in commands:
        yield {}
        return
    install.kafka()
    kafka = brokers.KafkaBroker(directory / "kafka")
    kafka.start()
    try:
        for words in ("create orders --partitions=1", "produce orders", "consume orders --group=billing --from=start --max=1"):
            subprocess.run([install.WALSER, "topic", *words.split(), "-b", kafka.bootstrap], input=b"first\nsecond\n", check=True,
                           stdout=subprocess.DEVNULL)
        yield {PORT: str(kafka.port)}
    finally:
        kafka.kill()
