"""Prints how fast a mirror copies a backlog, beside MirrorMaker 2 and over a link with a delay. It judges no figure."""

import argparse
import asyncio
import os
import signal
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from harness import environments, install

environments.activate(environments.KAFKA)

import confluent_kafka as kafka

from clients.programs.stage import Program
from harness import brokers
from harness.lab import until
from harness.publishing import REPEATS, circumstances, spread
from tools.mirror.pair import Pair, Side

RECORDS, RECORD_BYTES, PARTITIONS, DELAY_SECONDS = 1_000_000, 1_000, 4, 0.1


def cpu_seconds(*pids: int) -> float:
    """What these processes have used."""
    ticks = (int(it) for pid in pids for it in Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])
    return sum(ticks) / os.sysconf("SC_CLK_TCK")


class Link:
    """Passes connections on to a port. Once it `is_slow`, each direction takes half of the delay."""

    def __init__(self, target: int) -> None:
        self.port, self._target, self.is_slow = brokers.free_port(), target, False
        threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True).start()

    async def _serve(self) -> None:
        await (await asyncio.start_server(self._connect, "127.0.0.1", self.port, limit=1 << 22)).serve_forever()

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            back, forth = await asyncio.open_connection("127.0.0.1", self._target, limit=1 << 22)
            await asyncio.gather(self._carry(reader, forth), self._carry(back, writer))
        except OSError:
            writer.close()

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        while data := await reader.read(1 << 22):
            loop.call_later(DELAY_SECONDS / 2 * self.is_slow, writer.write, data)
        loop.call_later(DELAY_SECONDS, writer.close)


def copied(side: Side, topic: str, partitions: int, pids: Any) -> tuple[float, float]:
    """Watches a copy from its first records to its last. Returns its MB a second, and the seconds of CPU for a GB."""
    reader = side.reader()

    def count() -> int:
        try:
            return sum(reader.get_watermark_offsets(kafka.TopicPartition(topic, it), 1)[1] for it in range(partitions))
        except kafka.KafkaException:
            return 0

    until("the topic", lambda: side.run("topic", "describe", topic).returncode == 0, 300)
    first, began, used = until("the first records", count, 300), time.monotonic(), cpu_seconds(*pids())
    until("the last records", lambda: count() >= RECORDS, 600)
    megabytes, seconds, used = (RECORDS - first) * RECORD_BYTES / 1e6, time.monotonic() - began, cpu_seconds(*pids()) - used
    reader.close()
    return megabytes / seconds, used / megabytes * 1e3


def speed(pair: Pair) -> None:
    """Both copy from the same Kafka into the same Walser. The first turn warms the JVMs up."""
    source = pair.old.nodes[0]
    link = Link(far := brokers.free_port())
    plain, controller = f"PLAINTEXT://{source.bootstrap}", f"CONTROLLER://127.0.0.1:{source.controller_port}"
    source.settings |= {"listeners": f"{plain},{controller},FAR://127.0.0.1:{far}",
                        "advertised.listeners": f"{plain},{controller},FAR://127.0.0.1:{link.port}",
                        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,FAR:PLAINTEXT"}
    (pair.sources / "far.properties").write_text(f"bootstrap.servers=127.0.0.1:{link.port}\n")
    old, new = pair.start()
    link.is_slow, node = True, new.nodes[0].process.pid
    settings = {"clusters": "old,new", "old->new.enabled": "true", "topics": "go-.*", "refresh.topics.interval.seconds": 1,
                "tasks.max": 1, "replication.factor": 1, "new->old.emit.heartbeats.enabled": "false", "emit.checkpoints.enabled": "false",
                "old.consumer.max.partition.fetch.bytes": 4 << 20, "old.consumer.max.poll.records": 5_000,
                "new.producer.batch.size": 1_000_000, "new.producer.linger.ms": 20}
    settings |= {f"{it}.replication.factor": 1 for it in ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "config.storage",
                                                           "offset.storage", "status.storage")}
    for name, side in (("old", old), ("new", new)):
        settings |= {f"{name}.bootstrap.servers": side.brokers.bootstrap, f"{name}.plugin.discovery": "service_load"}
    (file := pair.work / "maker.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    maker: Any = Program(pair.work, "maker", ["org.apache.kafka.connect.mirror.MirrorMaker", str(file)])
    maker._command = [it for it in maker._command if "TieredStop" not in it]
    pair.cleanup.callback(maker.kill)
    maker.start()
    figures = []
    for turn in range(REPEATS + 1):
        topic, found = f"go-{turn}", {}
        # It must not begin before the backlog is whole.
        maker._process.send_signal(signal.SIGSTOP)
        for name, partitions in ((topic, PARTITIONS), (f"one-{turn}", 1)):
            old.create(name, partitions=partitions)
            old.walser("bench", "produce", name, f"--size={RECORD_BYTES}", f"--records={RECORDS}")
        os.sync()
        for label, origin, name, partitions in (("mirror", "old", topic, PARTITIONS), ("far", "far", f"one-{turn}", 1)):
            new.walser("mirror", "create", origin, f"--topics={name}")
            found[label] = copied(new, name, partitions, lambda: [node])
            new.walser("mirror", "pause", origin)
            new.walser("topic", "delete", name, "--yes")
            new.walser("mirror", "delete", origin)
        maker._process.send_signal(signal.SIGCONT)
        found["maker"] = copied(new, f"old.{topic}", PARTITIONS, lambda: [node, maker._process.pid])
        for side, name in ((old, topic), (old, f"one-{turn}"), (new, f"old.{topic}")):
            side.walser("topic", "delete", name, "--yes")
        figures.append({"MB/s of the mirror": found["mirror"][0], "MB/s of MirrorMaker": found["maker"][0],
                        "the mirror to MirrorMaker": found["mirror"][0] / found["maker"][0],
                        "seconds of CPU for a GB, the node alone": found["mirror"][1], "the same for MirrorMaker and the node": found["maker"][1],
                        "the mirror's CPU to that": found["mirror"][1] / found["maker"][1], "MB/s of one partition over 100 ms": found["far"][0]})
    print(circumstances("Kafka 4.4, MirrorMaker 4.3.1"))
    for name in figures[0]:
        values = [it[name] for it in figures[1:]]
        print(f"| {name} | {spread(values, 0 if max(values) >= 50 else 2)} |")


def main() -> None:
    """Measures one node that mirrors one node of Kafka."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    brokers.Broker.binary = parser.parse_args().binary.resolve()

    with install.alone("mirror"), ExitStack() as cleanup:
        pair = Pair(install.RUNS / "mirror" / "speed", 1, cleanup, ("kafka", 1))
        speed(pair)
        pair.finish()


if __name__ == "__main__":
    main()
