"""Checks without schemas: kills, the life of a topic, and memory."""

import os
import re
import shutil
import signal
import socket
import subprocess
import time
from typing import Any

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions

from harness.lab import PEER, expect, until
from tools.export.lake import FORMATS, Lake, query


def send(lake: Lake, producer: Any, topic: str, count: int, partitions: int) -> None:
    """Sends text, binary values, tombstones and headers."""
    dice = lake.random
    for _ in range(count):
        key, value, header = (dice.choice([None, b"", 'a "line"\n\\ 张伟'.encode(), dice.randbytes(dice.randrange(300))])
                              for _ in range(3))
        headers = [("h", header), ("h", b"again"), ("é", None)][:dice.randrange(4)]
        producer.produce(topic, value, key, partition=dice.randrange(partitions), headers=headers)
    expect("unsent records", producer.flush(60), 0)


def catch_up(lake: Lake) -> None:
    """Waits until the running exports have all that is committed."""
    count = len(lake.committed("t"))
    until("the exports to find the new leader", lambda: all(len(lake.exported("t", it)) >= count for it in FORMATS))


def kills(lake: Lake, rounds: int = 20) -> None:
    """Exports are killed at random moments while transactions commit and abort. Of three nodes, one is killed too."""
    lake.create("t", 3)
    plain = lake.producer({"compression.type": "lz4"})
    transactional = lake.producer({"transactional.id": "x"})
    transactional.init_transactions(60)
    for number in range(rounds):
        runs = [lake.spawn(*lake.arguments("t", it, "--follow", "--file-size=4KiB", "--file-age=50ms")) for it in FORMATS]
        transactional.begin_transaction()
        send(lake, transactional, "t", 100, 3)
        send(lake, plain, "t", 700, 3)
        (transactional.abort_transaction if number % 2 else transactional.commit_transaction)(60)
        if lake.size == 3 and number == rounds // 2:
            node = lake.brokers.leading()
            node.kill()
            send(lake, plain, "t", 300, 3)
            catch_up(lake)
            node.start()
            lake.brokers.settle()
        time.sleep(lake.random.random() * 0.5)
        for run in runs:
            expect("the exit code of a running export", run.poll(), None)
            run.kill()
            run.wait()
    expect("files from the killed runs", all(lake.files("t", it) for it in FORMATS), True)
    # An open transaction holds back what follows it.
    transactional.begin_transaction()
    send(lake, transactional, "t", 30, 3)
    for form in FORMATS:
        lake.export("t", form)
    transactional.abort_transaction(60)
    send(lake, plain, "t", 30, 3)
    wanted = rounds * 750 + 30 + 300 * (lake.size == 3)
    until("the markers", lambda: len(lake.committed("t")) == wanted)
    for form in FORMATS:
        lake.export("t", form, *["--compression=zstd"] * (form == "parquet"))
        expect("the records", lake.compare("t", form), wanted)
        expect("the files of a run with nothing to do", lake.export("t", form)["files"], 0)


def pages(lake: Lake) -> None:
    """Columns fill many pages: first without nulls, then with them."""
    lake.create("p", 1)
    producer = lake.producer()
    for number in range(40_000):
        producer.produce("p", lake.random.randbytes(100), str(number))
    send(lake, producer, "p", 20_000, 1)
    for form, flags in (("ndjson", []), ("parquet", []), ("parquet", ["--compression=none"])):
        shutil.rmtree(lake.work / form, ignore_errors=True)
        lake.export("p", form, *flags)
        expect("the records", lake.compare("p", form), 60_000)


def life(lake: Lake) -> None:
    """A start, new partitions, SIGTERM, retention, another format and a new topic with the same name."""
    admin, producer = AdminClient(lake.client), lake.producer()

    def trim() -> None:
        for done in admin.delete_records([TopicPartition("l", 0, -1)]).values():
            done.result()

    lake.create("l", 1)
    send(lake, producer, "l", 10, 1)
    expect("records from the end", lake.export("l", "parquet", "--from=end")["records"], 0)
    send(lake, producer, "l", 10, 1)
    expect("records after the recorded start", lake.export("l", "parquet", "--from=end", "--compression=none")["records"], 10)
    other = lake.run("export", "l", f"--to={lake.work / 'parquet'}", "--format=ndjson")
    expect("the advice for another format", "give --format parquet" in other.stderr, True)

    run = lake.spawn(*lake.arguments("l", "ndjson", "--follow"))
    until("the start", (lake.work / "ndjson/topic=l").exists)
    lake.refused("another export", "l", "ndjson")
    admin.create_partitions([NewPartitions("l", 2)])["l"].result()
    until("the new partition", (lake.work / "ndjson/topic=l/partition=1").exists)
    send(lake, lake.producer(), "l", 50, 2)
    time.sleep(2)
    run.terminate()
    expect("the exit code after SIGTERM", run.wait(30), 0)
    expect("the records after SIGTERM", lake.compare("l", "ndjson"), 70)

    # Offsets without committed records are no gap.
    aborting = lake.producer({"transactional.id": "y"})
    aborting.init_transactions(60)
    aborting.begin_transaction()
    send(lake, aborting, "l", 5, 1)
    aborting.abort_transaction(60)
    time.sleep(1)
    expect("files for aborted records", lake.export("l", "ndjson")["files"], 0)
    trim()
    send(lake, producer, "l", 3, 1)
    expect("records after retention", lake.export("l", "ndjson")["records"], 3)
    send(lake, producer, "l", 4, 1)
    trim()
    lake.refused("--skip-missing", "l", "ndjson")
    expect("skipped offsets", lake.export("l", "ndjson", "--skip-missing")["skipped_offsets"], 4)
    expect("skipped offsets later", lake.export("l", "ndjson")["skipped_offsets"], 0)

    admin.delete_topics(["l"])["l"].result()
    until("the deletion", lambda: "l" not in admin.list_topics(timeout=30).topics)
    lake.create("l", 2)
    lake.refused("another topic", "l", "ndjson")
    shutil.rmtree(lake.work / "ndjson")
    marking = lake.producer()
    marking.produce("l", b"\0\0\0\0\1x")
    marking.flush(60)
    expect("undecoded records without a registry", lake.export("l", "ndjson")["undecoded"], 1)
    if lake.size != PEER:
        lake.create("d", 1, "delivery.delay=true")
        for delay_ms in (0, 1000, 0, 3_600_000):
            producer.produce("d", b"x", headers={"walser-deliver-at": str(int(time.time() * 1000) + delay_ms)})
        producer.flush(60)
        until("the delayed record", lambda: lake.export("d", "parquet") and len(lake.exported("d", "parquet")) == 3)
        expect("the visible records", lake.compare("d", "parquet"), 3)
        # A hidden record from a clock that is ahead is no sign of a cut.
        ahead = int(time.time() * 1000) + 60_000
        producer.produce("d", b"x", timestamp=ahead, headers={"walser-deliver-at": str(ahead + 3_600_000)})
        producer.flush(60)
        aborting.begin_transaction()
        send(lake, aborting, "d", 1, 1)
        aborting.commit_transaction(60)
        until("the committed record", lambda: lake.export("d", "parquet") and len(lake.exported("d", "parquet")) == 4)
        expect("the records of the next run", lake.export("d", "parquet")["records"], 0)


def cut(lake: Lake) -> None:
    """The broker returns to a backup, so its logs are shorter than the exports. Then they grow again in the same epoch."""
    def write(topic: str, keys: list[str]) -> None:
        producer = lake.producer()
        for key in keys:
            producer.produce(topic, os.urandom(8).hex(), key, timestamp=5 if topic == "old" else 0)
        expect("unsent records", producer.flush(60), 0)

    def is_compacted() -> bool:
        write("compacted", ["hot"])
        return all(it[1] != 19 for it in lake.committed("compacted"))

    lake.brokers.stop()
    lake.nodes[0].settings["log.cleaner.backoff.ms"] = "100"
    lake.brokers.start()
    compaction = ["cleanup.policy=compact", "segment.ms=100", "max.compaction.lag.ms=100"]
    topics = {"plain": [], "old": ["retention.ms=-1"], "from-end": [], "compacted": compaction, "followed": []}
    for topic, settings in topics.items():
        lake.create(topic, 1, *settings)
        write(topic, [f"kept{it}" for it in range(10)])
        if topic != "from-end":
            lake.export(topic, "parquet")
    lake.brokers.stop()
    shutil.copytree(lake.brokers.data, lake.work / "backup")
    lake.brokers.start()
    for topic in topics:
        write(topic, [f"lost{it}" for it in range(10)])
        lake.export(topic, "parquet", "--from=end")
    following = lake.spawn(*lake.arguments("followed", "parquet", "--follow", "--file-age=1ms"))
    write("followed", ["lost"])
    until("the third file", lambda: len(lake.files("followed", "parquet")) == 3)
    following.send_signal(signal.SIGSTOP)
    lake.brokers.stop()
    shutil.rmtree(lake.brokers.data)
    (lake.work / "backup").rename(lake.brokers.data)
    lake.brokers.start()
    lake.refused("was cut at offset 10", "plain", "parquet")
    for topic in topics:
        write(topic, [f"new{it}" for it in range(5)] + ["hot"] * 15)
    following.send_signal(signal.SIGCONT)
    expect("the exit code of the export that slept through it", following.wait(60), 1)
    until("the compaction of the last exported offset", is_compacted)
    for topic in topics:
        done = lake.run(*lake.arguments(topic, "parquet"))
        # Old timestamps do not show where the cut is.
        expect(f"the cut in '{done.stderr}'", f"was cut at offset {19 if topic == 'old' else 10} " in done.stderr, True)
        for name in re.findall(r"\S+\.(?:parquet|empty)", done.stderr):
            (lake.work / f"parquet/topic={topic}/partition=0" / name).unlink()
        lake.export(topic, "parquet")
        found, wanted = lake.exported(topic, "parquet"), lake.committed(topic)[10 * (topic == "from-end"):]
        # Compaction goes on.
        expect(f"the records of {topic}", [it for it in found if it[3] != b"hot"], [it for it in wanted if it[3] != b"hot"])


def restored(lake: Lake) -> None:
    """An export that has no record yet notices a restore, although the new records have old timestamps."""
    def write(count: int) -> None:
        producer = lake.producer()
        for _ in range(count):
            producer.produce("old", os.urandom(8).hex(), timestamp=5)
        expect("unsent records", producer.flush(60), 0)

    place, node = str(lake.work / "backups"), lake.nodes[0]
    lake.create("old", 1, "retention.ms=-1")
    write(10)
    lake.walser("backup", "create", place)
    write(10)
    lake.export("old", "parquet", "--from=end")
    lake.brokers.stop()
    shutil.rmtree(node.data)
    subprocess.run([node.binary, "backup", "restore", place, f"--data-dir={node.data}"], check=True, capture_output=True)
    lake.brokers.start()
    write(15)
    lake.refused("was cut at offset 10", "old", "parquet")


def restarts(lake: Lake) -> None:
    """An export that follows outlasts a node that stops, starts slowly and closes connections."""
    lake.create("r", 1)
    run = lake.spawn(*lake.arguments("r", "parquet", "--follow", "--file-age=1ms"))
    until("the start", (lake.work / "parquet/topic=r").exists)
    lake.brokers.kill()
    with socket.create_server(("127.0.0.1", lake.nodes[0].port)) as server:
        server.settimeout(30)
        for _ in range(3):
            server.accept()[0].close()
    lake.brokers.start()
    send(lake, lake.producer(), "r", 10, 1)
    until("the records", lambda: run.poll() is not None or len(lake.exported("r", "parquet")) == 10)
    expect("the exit code of a running export", run.poll(), None)


def memory(lake: Lake) -> None:
    """400 MB in a thousand partitions, and in records of 20 MB."""
    for topic, partitions, size in (("wide", 1000, 20_000), ("huge", 4, 20_000_000)):
        lake.create(topic, partitions, "max.message.bytes=33000000")
        producer, value, count = lake.producer(), b"v" + os.urandom(size), 400_000_000 // size
        for number in range(count):
            producer.produce(topic, value, partition=number % partitions)
        expect("unsent records", producer.flush(180), 0)
        run = lake.spawn(*lake.arguments(topic, "parquet"))
        peak_kib = 0
        while run.poll() is None:
            with open(f"/proc/{run.pid}/status") as status:
                peak_kib = max([peak_kib, *(int(it.split()[1]) for it in status if it.startswith("VmHWM"))])
            time.sleep(0.02)
        print(f"  {topic}: {peak_kib >> 10} MiB")
        expect("the exit code", run.returncode, 0)
        expect(f"{peak_kib >> 10} MiB is below 300", 0 < peak_kib < 300 << 10, True)
        totals = f"select count(*), sum(octet_length(value)) from {lake.source(topic, 'parquet')}"
        expect("the records and their bytes", query(totals), [(count, count * len(value))])
        shutil.rmtree(lake.work / "parquet")
