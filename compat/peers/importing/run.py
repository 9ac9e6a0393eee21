"""Fills a real Apache Kafka, stops it, imports its log directory, and compares; `cargo xtask import` runs it.

It checks that every record keeps its offset, timestamp, key, value and headers; that settings, topic ids and committed
offsets are the same; that new records follow the old ones; that the import did not change Kafka's files; and that
Kafka's DumpLogSegments reads Walser's files. Before that, the comparison must find planted differences. The program
installs what it needs, and restarts itself with the Python that has it.
"""

import argparse
import hashlib
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from harness import brokers, install  # noqa: E402

WORK = install.RUNS / "importing"
STEP_SECONDS_MAX = 60
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
GROUP = "readers"
BEFORE_MS = 1_700_000_000_000


class Fault(Exception):
    """A check failed."""


class Walser(brokers.Broker):
    """The binary that the command line names."""

    def __init__(self, work, binary):
        super().__init__(work, {**brokers.SETTINGS, "log.retention.check.interval.ms": "300000"})
        self.binary = binary

    def command(self):
        # The source has a SCRAM credential, so the import counts as secured.
        return [str(self.binary), *super().command()[1:], "--insecure"]


def options():
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="cargo xtask import", description="Imports the log directory of a real Kafka and compares everything.",
    )
    parser.add_argument("--binary", type=Path, default=install.WALSER,
                        help="the walser to use (default: the release binary)")
    return parser.parse_args()


def in_clients_python():
    """Installs confluent-kafka and Kafka, and continues in the clients' Python."""
    try:
        install.everything(["confluent-kafka"], with_kafka_broker=True)
    except install.CannotInstall as error:
        sys.exit(f"✗ cannot install: {error}")
    if Path(sys.executable) != install.PYTHON:
        os.execv(str(install.PYTHON), [str(install.PYTHON), __file__, *sys.argv[1:]])


def settled(futures):
    """Waits for all results of an admin call."""
    for future in futures.values():
        future.result(STEP_SECONDS_MAX)


def fill(bootstrap):
    """Creates everything that an import carries over, and some things that it must report as left out."""
    from confluent_kafka import Producer, TopicPartition, admin

    client = admin.AdminClient({"bootstrap.servers": bootstrap})
    topics = {
        "plain": (3, {"segment.bytes": "1048576", "retention.ms": "-1"}),
        "compacted": (1, {"cleanup.policy": "compact", "retention.ms": "-1"}),
        "transactional": (2, {"retention.ms": "-1"}),
        "trimmed": (1, {"retention.ms": "-1"}),
        "empty": (2, {"file.delete.delay.ms": "1234"}),
        "gone": (1, {}),
        **{f"codec-{codec}": (1, {"retention.ms": "-1"}) for codec in CODECS},
    }
    new = [admin.NewTopic(name, num_partitions=count, replication_factor=1, config=config)
           for name, (count, config) in topics.items()]
    settled(client.create_topics(new))

    def failed(error, _message):
        if error is not None:
            raise Fault(f"Kafka did not take a record: {error}")

    for codec in CODECS:
        producer = Producer({"bootstrap.servers": bootstrap, "compression.type": codec, "linger.ms": 20,
                             "enable.idempotence": codec == "zstd"})
        for n in range(300):
            headers = [("h", str(n).encode()), ("null", None), ("h", b"again")] if n % 3 else []
            producer.produce(f"codec-{codec}", f"{codec} {n} ".encode() * 20, key=None if n % 5 == 0 else str(n),
                             timestamp=BEFORE_MS + n * 1000, headers=headers, on_delivery=failed)
        producer.flush(STEP_SECONDS_MAX)
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 5, "batch.size": 60_000})
    for n in range(9000):
        producer.produce("plain", os.urandom(1000), key=str(n), partition=n % 3, on_delivery=failed)
        if n % 500 == 0:
            producer.flush(STEP_SECONDS_MAX)
    for n in range(500):
        value = None if n % 50 == 49 else f"value {n}"
        producer.produce("compacted", value, key=str(n % 25), on_delivery=failed)
    for n in range(100):
        producer.produce("trimmed", f"value {n}", on_delivery=failed)
        producer.produce("gone", f"value {n}", on_delivery=failed)
    producer.flush(STEP_SECONDS_MAX)
    transactional = Producer({"bootstrap.servers": bootstrap, "transactional.id": "t"})
    transactional.init_transactions(STEP_SECONDS_MAX)
    for commits in (True, False, True):
        transactional.begin_transaction()
        for n in range(20):
            transactional.produce("transactional", f"{commits} {n}", partition=n % 2)
        transactional.flush(STEP_SECONDS_MAX)
        if commits:
            transactional.commit_transaction(STEP_SECONDS_MAX)
        else:
            transactional.abort_transaction(STEP_SECONDS_MAX)
    settled(client.delete_records([TopicPartition("trimmed", 0, 40)]))
    settled(client.delete_topics(["gone"]))
    credential = admin.UserScramCredentialUpsertion(
        "someone", admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096), b"secret")
    settled(client.alter_user_scram_credentials([credential]))
    commit(bootstrap)


def commit(bootstrap):
    """Commits offsets as a member of a group, and for a second group without members."""
    from confluent_kafka import Consumer, TopicPartition

    member = Consumer({"bootstrap.servers": bootstrap, "group.id": GROUP, "auto.offset.reset": "earliest",
                       "enable.auto.commit": False})
    member.subscribe(["codec-lz4"])
    ends = time.monotonic() + STEP_SECONDS_MAX
    read = 0
    while read < 100:
        message = member.poll(1)
        read += message is not None and message.error() is None
        if time.monotonic() > ends:
            raise Fault("the group reads nothing")
    member.commit(offsets=[TopicPartition("codec-lz4", 0, 100, "by hand")], asynchronous=False)
    member.close()
    alone = Consumer({"bootstrap.servers": bootstrap, "group.id": "alone"})
    alone.commit(offsets=[TopicPartition("plain", n, 10 + n) for n in range(3)], asynchronous=False)
    alone.close()


def everything(bootstrap):
    """Everything a client can see: records, offsets, settings, ids."""
    from confluent_kafka import Consumer, TopicCollection, TopicPartition, admin

    client = admin.AdminClient({"bootstrap.servers": bootstrap})
    found = {"records": {}, "watermarks": {}, "settings": {}, "ids": {}, "committed": {}}
    names = sorted(name for name in client.list_topics(timeout=STEP_SECONDS_MAX).topics if not name.startswith("__"))
    described = client.describe_topics(TopicCollection(names))
    for name in names:
        found["ids"][name] = str(described[name].result(STEP_SECONDS_MAX).topic_id)
    resources = [admin.ConfigResource(admin.ResourceType.TOPIC, name) for name in names]
    for resource, future in client.describe_configs(resources).items():
        own = {entry.name: entry.value for entry in future.result(STEP_SECONDS_MAX).values() if entry.source == 1}
        found["settings"][resource.name] = own
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader-of-all", "enable.auto.commit": False,
                         "isolation.level": "read_uncommitted", "enable.partition.eof": True})
    for name in names:
        for partition in client.list_topics(name, timeout=STEP_SECONDS_MAX).topics[name].partitions:
            place = TopicPartition(name, partition)
            low, high = consumer.get_watermark_offsets(place, timeout=STEP_SECONDS_MAX)
            found["watermarks"][name, partition] = low, high
            found["records"][name, partition] = read(consumer, TopicPartition(name, partition, low))
    consumer.close()
    careful = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader-of-all", "enable.auto.commit": False,
                        "isolation.level": "read_committed", "enable.partition.eof": True})
    for partition in range(2):
        place = TopicPartition("transactional", partition, 0)
        found["records"]["transactional, read_committed", partition] = read(careful, place)
    careful.close()
    for group, places in ((GROUP, [("codec-lz4", 0)]), ("alone", [("plain", n) for n in range(3)])):
        member = Consumer({"bootstrap.servers": bootstrap, "group.id": group})
        for place in member.committed([TopicPartition(*place) for place in places], timeout=STEP_SECONDS_MAX):
            found["committed"][group, place.topic, place.partition] = place.offset, place.metadata
        member.close()
    return found


def read(consumer, place):
    """Every record of a partition that clients can see."""
    from confluent_kafka import KafkaError

    consumer.assign([place])
    records = []
    ends = time.monotonic() + STEP_SECONDS_MAX
    while True:
        message = consumer.poll(1)
        if time.monotonic() > ends:
            raise Fault(f"{place.topic}-{place.partition} does not end")
        if message is None:
            continue
        if message.error() is not None:
            if message.error().code() == KafkaError._PARTITION_EOF:
                return records
            raise Fault(f"{place.topic}-{place.partition}: {message.error()}")
        records.append((message.offset(), message.timestamp(), message.key(), message.value(), message.headers()))


def differences(before, after):
    """Describes the differences, at most ten."""
    found = []
    for kind in sorted(before.keys() | after.keys()):
        old, new = before.get(kind, {}), after.get(kind, {})
        for place in sorted(old.keys() | new.keys(), key=str):
            if old.get(place) != new.get(place):
                shown = [str(side.get(place))[:200] for side in (old, new)]
                found.append(f"{kind} of {place}: {shown[0]} became {shown[1]}")
    return found[:10]


def self_test(found):
    """Fails unless the comparison finds planted differences."""
    if differences(found, found):
        raise Fault("the comparison finds differences where there are none")
    place = next(place for place, records in found["records"].items() if records)
    planted = {**found, "records": {**found["records"], place: found["records"][place][:-1]}}
    lost = {**found, "committed": {}}
    if not differences(found, planted) or not differences(found, lost):
        raise Fault("the comparison does not see a planted difference")


def digest(directory):
    """A digest of all names and bytes in a directory."""
    total = hashlib.sha256()
    for path in sorted(directory.rglob("*")):
        total.update(str(path.relative_to(directory)).encode())
        if path.is_file():
            total.update(path.read_bytes())
    return total.hexdigest()


def imported(chosen, source, data, *more):
    """Runs `walser import`."""
    return subprocess.run(
        [str(chosen.binary), "import", "--from", str(source), "--data-dir", str(data), "-o", "json", *more],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, check=False,
    )


def stays_secured(chosen, source):
    """The import of a source with credentials advises `--secure`, and does not start without logins."""
    data = WORK / "secured"
    shutil.rmtree(data, ignore_errors=True)
    importing = [chosen.binary, "import", "--from", source, "--data-dir", data]
    advice = subprocess.run(importing, capture_output=True, text=True, check=True).stdout.splitlines()[-1]
    if not advice.endswith(f"start --data-dir {data} --secure"):
        raise Fault(f"the advice has no logins: {advice}")

    starting = [chosen.binary, "start", "--data-dir", data, "--set", "listeners=PLAINTEXT://127.0.0.1:0"]
    refused = subprocess.run(starting, capture_output=True, text=True, check=False, timeout=STEP_SECONDS_MAX)
    if "is secured" not in refused.stderr:
        raise Fault(f"a start without logins was not refused: {refused.stderr}")


def write_more(bootstrap, before):
    """Writes to every partition; the new records must follow the old ones."""
    from confluent_kafka import Producer

    told = {}

    def keep(error, message):
        if error is not None:
            raise Fault(f"Walser did not take a record: {error}")
        told.setdefault((message.topic(), message.partition()), []).append(message.offset())

    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.size": 50_000})
    for (topic, partition) in before["watermarks"]:
        for _ in range(1500 if topic == "plain" else 3):
            producer.produce(topic, os.urandom(1000), key="more", partition=partition, on_delivery=keep)
        producer.flush(STEP_SECONDS_MAX)
    for place, (_, high) in before["watermarks"].items():
        if not told.get(place) or min(told[place]) != high:
            raise Fault(f"the first new record of {place} has offset {min(told.get(place) or [-1])}, not {high}")


def dump(data):
    """Reads every file of Walser with Kafka's own tool; returns their number."""
    read_files = 0
    for kind in ("log", "index", "timeindex", "snapshot"):
        files = sorted(path for path in data.glob(f"*-*/*.{kind}") if path.stat().st_size > 0)
        if not files:
            raise Fault(f"there is no .{kind} file to read")
        more = {"log": ["--deep-iteration"], "index": ["--index-sanity-check"]}.get(kind, [])
        done = subprocess.run(
            [*install.java("org.apache.kafka.tools.DumpLogSegments"),
             "--files", ",".join(map(str, files)), *more],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )
        bad = [line for line in done.stdout.splitlines()
               if "isvalid: false" in line or "Exception" in line or "ismatch" in line or "Found" in line
               or "corrupt" in line.lower()]
        if done.returncode != 0 or bad:
            raise Fault(f"DumpLogSegments complains about .{kind} files: {bad[:5] or done.stdout[-2000:]}")
        read_files += len(files)
    return read_files


def check(chosen):
    """Fills, imports, compares."""
    kafka = brokers.KafkaBroker(WORK / "kafka", {**brokers.SETTINGS, "log.retention.check.interval.ms": "300000"})
    walser = Walser(WORK / "walser", chosen.binary)
    try:
        print(f"Kafka answers after {kafka.start():.1f} s", flush=True)
        fill(kafka.bootstrap)
        before = everything(kafka.bootstrap)
        self_test(before)
        refused = imported(chosen, kafka.data, walser.data)
        if refused.returncode == 0 or "is in use" not in refused.stderr:
            raise Fault(f"a log directory in use was not refused: {refused.stderr}")
        kafka.stop()
        source = digest(kafka.data)

        tried = imported(chosen, kafka.data, walser.data, "--dry-run")
        if tried.returncode != 0 or walser.data.exists():
            raise Fault(f"the dry run failed or left something: {tried.stderr}")
        began = time.monotonic()
        done = imported(chosen, kafka.data, walser.data)
        if done.returncode != 0:
            raise Fault(f"the import failed: {done.stderr}")
        report = json.loads(done.stdout)
        print(f"imported {len(report['topics'])} topics in {time.monotonic() - began:.2f} s; left out:", flush=True)
        for what in report["left_out"]:
            print(f"    {what}", flush=True)
        if not any("SCRAM" in what for what in report["left_out"]):
            raise Fault("nothing is said about the SCRAM credential")
        if digest(kafka.data) != source:
            raise Fault("the import changed Kafka's files")
        stays_secured(chosen, kafka.data)

        walser.start()
        problems = differences(before, everything(walser.bootstrap))
        if problems:
            raise Fault("after the import:\n    " + "\n    ".join(problems))
        records = sum(map(len, before["records"].values()))
        print(f"{records} records, {len(before['watermarks'])} partitions, settings, ids and offsets are unchanged",
              flush=True)
        write_more(walser.bootstrap, before)
        written = everything(walser.bootstrap)
        walser.kill()
        walser.start()
        problems = differences(written, everything(walser.bootstrap))
        if problems:
            raise Fault("after kill -9:\n    " + "\n    ".join(problems))
        walser.stop()
        print(f"Kafka's DumpLogSegments reads all {dump(walser.data)} files of Walser without errors", flush=True)
        if walser.complaints():
            raise Fault(f"errors in the log of walser: {walser.complaints()}")
    finally:
        kafka.kill()
        walser.kill()


def main():
    """Runs the check."""
    chosen = options()
    in_clients_python()
    try:
        check(chosen)
    except (Fault, brokers.BrokerFault) as problem:
        print(f"✗ {problem}", flush=True)
        sys.exit(1)
    print("the import carried everything over", flush=True)


if __name__ == "__main__":
    main()
