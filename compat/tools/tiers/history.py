"""A healthy bucket: readers see one log, and retention covers both tiers."""

import json
import time
from contextlib import closing
from typing import Any
from urllib.request import urlopen

import confluent_kafka as kafka
from confluent_kafka.admin import AdminClient

from harness.lab import expect, until
from tools.tiers.site import (
    EARLIEST,
    EARLIEST_LOCAL,
    FIRST_PENDING,
    LAST_TIERED,
    MAX_TIMESTAMP,
    RECORD_BYTES,
    Site,
    numbers,
    refused,
)
from tools.tiers.store import Answer, Request, refusal


def trim(site: Site, topic: str, offset: int) -> None:
    """Deletes the records below an offset."""
    admin = AdminClient(site.client)
    for future in admin.delete_records([kafka.TopicPartition(topic, 0, offset)]).values():
        expect("the start after a trim", future.result().low_watermark, offset)


def reads(site: Site) -> None:
    """Consumers, lookups, searches and the export see both tiers, also after a restart (KAFKA-15351)."""
    site.start()
    site.create("clicks")
    began = time.time_ns() // 1_000_000 - 100_000
    for part, later in enumerate((0, 9_000, 2_000)):
        site.write("clicks", range(part * 500, part * 500 + 500), timestamp=began + later)
    for is_restarted in (False, True):
        site.moved("clicks", 1_300)
        expect("the records", numbers(site.reader("clicks")), list(range(1_500)))
        expect("those from the middle", numbers(site.reader("clicks", 777)), list(range(777, 1_500)))
        expect("the offsets", [site.offset("clicks", it) for it in (EARLIEST, began, began + 1, MAX_TIMESTAMP, began + 9_001)],
               [0, 0, 500, 500, -1])
        if not is_restarted:
            site.restart()
    until("the last upload", lambda: site.offset("clicks", LAST_TIERED) + 1 == site.offset("clicks", EARLIEST_LOCAL))
    expect("the first offset that waits", site.offset("clicks", FIRST_PENDING), site.offset("clicks", EARLIEST_LOCAL))
    site.walser("config", "set", "--topic=clicks", "key.index.enable=true")
    expect("the offset of a key", site.walser("message", "find", "clicks", "--key=3")["offset"], 3)
    expect("the export", site.walser("export", "clicks", f"--to={site.work / 'files'}")["records"], 1_500)
    site.restart()
    with urlopen(f"http://{site.http[0]}/api/v1/topics/clicks/records?limit=20&from=start&budget_ms=10000") as answer:
        expect("a page over HTTP, which has to wait for a download", [it["offset"] for it in json.load(answer)["records"]], list(range(20)))
    site.walser("config", "set", "--group=jobs", "share.auto.offset.reset=by_duration:PT1H")
    with closing(kafka.ShareConsumer(site.client | {"group.id": "jobs"})) as share:
        share.subscribe(["clicks"])
        expect("the share group's first record", until("records", lambda: list(share.poll(1)))[0].offset(), 0)


def directory(site: Site) -> None:
    """A directory works too. One that is not mounted takes nothing."""
    folder = site.work / "archive"
    site.start({"remote.storage.url": f"file://{folder}"})
    site.create("clicks")
    site.write("clicks", range(500))
    site.moved("clicks", 300)
    folder.rename(site.work / "unmounted")
    until("the finding", lambda: "not the bucket that this cluster has used" in site.findings())
    site.write("clicks", range(500, 1_000))
    time.sleep(1)
    expect("whether it has deleted what is not uploaded", site.offset("clicks", EARLIEST_LOCAL) <= 500, True)
    (site.work / "unmounted").rename(folder)
    site.moved("clicks", 800)
    expect("the records", numbers(site.reader("clicks")), list(range(1_000)))
    site.expected.append("not the bucket")


def transactions(site: Site) -> None:
    """An open transaction holds the upload back. An aborted one stays hidden, also across objects (KAFKA-16780)."""
    site.start()
    site.create("orders")
    writer = kafka.Producer(site.client | {"transactional.id": "shop"})
    writer.init_transactions()
    for part, end in enumerate((writer.commit_transaction, writer.abort_transaction, writer.commit_transaction)):
        writer.begin_transaction()
        site.write("orders", range(part * 600, part * 600 + 600), writer)
        time.sleep(0.6)
        expect("whether an open transaction is uploaded", site.offset("orders", LAST_TIERED) < part * 601, True)
        end()
    site.moved("orders", 1_600)
    for offset in (0, 1_100):
        expect("the committed records", numbers(site.reader("orders", offset)), [*range(offset, 600), *range(1_200, 1_800)])
    expect("all records", numbers(site.reader("orders", 0, 1, **{"isolation.level": "read_uncommitted"})), list(range(1_800)))


def gaps(site: Site) -> None:
    """A topic that was compacted and trimmed before is tiered later. Readers find the offsets in its gaps (KAFKA-15388)."""
    site.start({"log.cleaner.backoff.ms": "100"})
    site.create("prices", "remote.storage.enable=false", "cleanup.policy=compact", "min.cleanable.dirty.ratio=0.01")
    for keys in (range(900), range(100, 900), range(900, 1_100)):
        site.write("prices", keys)
    until("the compaction", lambda: len(numbers(site.reader("prices"))) == 1_100)
    refused(site.run("config", "set", "--topic=prices", "remote.storage.enable=true"), "compacted")
    site.walser("config", "set", "--topic=prices", "cleanup.policy=delete")
    trim(site, "prices", 7)
    site.walser("config", "set", "--topic=prices", "remote.storage.enable=true")
    site.moved("prices", 1_700)
    expect("the records", numbers(site.reader("prices")), list(range(7, 1_100)))
    expect("those from a gap", numbers(site.reader("prices", 500)), list(range(100, 1_100)))


def delays(site: Site) -> None:
    """A delayed record stays hidden in the bucket, and comes once."""
    site.start()
    site.create("reminders", "delivery.delay=true")
    site.write("reminders", range(9_999, 10_000), headers={"walser-deliver-after": "6000"})
    site.walser("config", "set", "--topic=reminders", "local.retention.bytes=-2")
    site.write("reminders", range(300))
    time.sleep(1)
    expect("the last offset in the bucket while the first record waits", site.offset("reminders", LAST_TIERED), -1)
    site.walser("config", "set", "--topic=reminders", "local.retention.bytes=1")
    until("the delayed record", lambda: 9_999 in numbers(site.reader("reminders")))
    site.write("reminders", range(300, 600))
    site.moved("reminders", 400)
    expect("the records", sorted(numbers(site.reader("reminders"))), [*range(600), 9_999])


def retention(site: Site) -> None:
    """Failed uploads do not count (KAFKA-17062), nor does a byte twice at a new leader (KAFKA-20732).

    Uploads go on after retention or a trim has removed all objects (Redpanda #8945, #26052).
    """
    site.start()
    site.create("clicks", f"retention.bytes={1_500 * RECORD_BYTES}", "local.retention.bytes=9000000")
    site.proxy.fault = lambda it: refusal(500, "InternalError") if it.method == "PUT" and it.send() and ".manifest" in it.path else it.send()
    site.write("clicks", range(1_400))
    until("the finding", lambda: "500 Internal Server Error InternalError" in site.findings(site.leader("clicks")))
    site.proxy.fault = None
    site.moved("clicks", 300)
    (leader := site.leader("clicks")).stop()
    leader.start()
    site.brokers.settle()
    time.sleep(1)
    expect("the start below the limit", site.offset("clicks", EARLIEST), 0)
    site.write("clicks", range(1_400, 3_000))
    until("retention by size", lambda: site.offset("clicks", EARLIEST) > 1_000)
    time.sleep(1)
    start = site.offset("clicks", EARLIEST)
    expect(f"whether the start {start} keeps the size", start <= 1_510, True)
    until("the deletion of the objects", lambda: int(min(site.objects()).rpartition("/")[2][:20]) > start)
    # Retention may still move the start, but not this far.
    trim(site, "clicks", 1_515)
    expect("the records", numbers(site.reader("clicks")), list(range(1_515, 3_000)))
    site.walser("config", "set", "--yes", "--topic=clicks", "retention.ms=1")
    until("retention by time", lambda: site.offset("clicks", EARLIEST) == 3_000 and not site.objects() and not site.objects(".manifest"))
    site.walser("config", "set", "--topic=clicks", "retention.ms=-1", "local.retention.bytes=1")
    for first in (3_000, 3_500):
        site.write("clicks", range(first, first + 500))
        site.moved("clicks", first + 300)
        expect("the records", numbers(site.reader("clicks")), list(range(first, first + 500)))
        trim(site, "clicks", first + 500)
    site.expected.append("InternalError")


def settings(site: Site) -> None:
    """Nothing leaves the bucket without a person's word, and all does with it."""
    site.start()
    for wrong, words in (("cleanup.policy=compact", "compacted"), ("local.retention.ms=30d", "covers both tiers")):
        refused(site.run("topic", "create", "wrong", "--config=remote.storage.enable=true", f"--config={wrong}"), words)
    for topic in ("kept", "deleted"):
        site.create(topic)
        site.write(topic, range(500))
        site.moved(topic, 300)
    site.walser("config", "set", "--topic=kept", "remote.log.copy.disable=true")
    site.write("kept", range(500, 1_000))
    time.sleep(1)
    expect("whether it uploads", site.offset("kept", LAST_TIERED) >= 500, False)
    expect("the records", numbers(site.reader("kept")), list(range(1_000)))
    refused(site.run("config", "set", "--topic=kept", "remote.storage.enable=false"), "remote.log.delete.on.disable")
    site.walser("config", "set", "--topic=kept", "remote.storage.enable=false", "remote.log.delete.on.disable=true")
    site.walser("topic", "delete", "deleted", "--yes")
    until("the deletion of all objects", lambda: len(site.objects("")) == 1)
    start = site.offset("kept", EARLIEST)
    site.walser("config", "set", "--topic=kept", "remote.storage.enable=true", "remote.log.copy.disable=false")
    site.moved("kept", 800)
    expect("the records of the second generation", numbers(site.reader("kept")), list(range(start, 1_000)))
    site.walser("config", "set", "--yes", "--topic=kept", "remote.log.copy.disable=true", "retention.ms=1")
    until("retention without uploads", lambda: site.offset("kept", EARLIEST) == 1_000)


def future(site: Site) -> None:
    """A record with a timestamp in the future leaves the disk with the others, and stays in the bucket."""
    site.start()
    site.create("clicks", "local.retention.bytes=-2", "local.retention.ms=500")
    site.write("clicks", range(1), timestamp=time.time_ns() // 1_000_000 + 3_000_000)
    site.write("clicks", range(1, 500))

    site.moved("clicks", 300)
    expect("the records", numbers(site.reader("clicks")), list(range(500)))


def export(site: Site) -> None:
    """An export into the bucket goes on where its objects end, also after a lost answer."""
    site.start()
    site.create("a..b", partitions=2)
    for kind in ("parquet", "ndjson"):
        def run(kind: str = kind) -> Any:
            return site.command("export", "a..b", f"--to=s3://history/{site.prefix}/{kind}", f"--format={kind}", "--from=end", "--raw",
                                "--file-size=1MiB", f"--bootstrap-server={site.brokers.bootstrap}", "--output=json")

        def lose_first_answer(request: Request) -> Answer:
            is_first, answer = site.proxy.seen.count(("PUT", request.path)) == 1, request.send()
            return None if request.method == "PUT" and is_first else answer

        site.proxy.fault = lambda it: refusal(403, "AccessDenied") if it.method == "PUT" and "partition%3D1" in it.path else it.send()
        refused(run(), "AccessDenied")
        site.write("a..b", range(10), partition=1)
        site.proxy.fault = lose_first_answer
        counts = []
        for count in (0, 300, 5, 0):
            site.write("a..b", range(count), partition=1)
            expect("the export", (done := run()).returncode and done.stderr, 0)
            counts.append(json.loads(done.stdout)["records"])
        expect(f"the records of each run, in {kind}", counts, [0, 300, 5, 0])
    lines = [line for name in site.objects(".ndjson") for line in site.store.ask("GET", name)[1].splitlines()]
    expect("the offsets", [json.loads(it)["record_offset"] for it in lines], list(range(325, 630)))


def variables(site: Site) -> None:
    """AWS's variables give the endpoint and the region. Each upload has the checksum that Object Lock demands, unless the server refuses it."""
    def locked(request: Request) -> Answer:
        if "/eu-west-1/" not in request.headers["authorization"]:
            return refusal(400, "AuthorizationHeaderMalformed")
        if request.method == "PUT" and not any(it.startswith("x-amz-checksum-") for it in request.headers):
            return refusal(400, "InvalidRequest")
        return request.send()

    site.start()
    site.walser("topic", "create", "plain", "--partitions=1")
    site.write("plain", range(10))
    site.proxy.fault = locked
    aws = {"AWS_ENDPOINT_URL": site.access.pop("remote.storage.endpoint"), "AWS_ENDPOINT_URL_S3": "", "AWS_REGION": "eu-west-1"}
    words = ("backup", "create", f"s3://history/{site.prefix}", f"--bootstrap-server={site.brokers.bootstrap}")

    refused(site.command(*words, "--set=remote.storage.checksum=none", **aws), "InvalidRequest")
    for checksum in ("crc64nvme", "sha256"):
        done = site.command(*words, "--full", f"--set=remote.storage.checksum={checksum}", **aws)
        expect(f"a backup with {checksum}", done.returncode and done.stderr, 0)

    site.proxy.fault = lambda it: refusal(501, "NotImplemented") if "x-amz-checksum-crc64nvme" in it.headers else it.send()
    done = site.command(*words, "--full", **aws)
    expect("a backup to a server that knows no checksums", done.returncode and done.stderr, 0)


def logins(site: Site) -> None:
    """The login comes only from the source that the settings name. The metadata service is a mock on loopback."""
    asked: list[str] = []

    def metadata(request: Any) -> Any:
        if not request.path.startswith("/latest/"):
            return request.send()
        asked.append(request.path)
        keys = {"AccessKeyId": key, "SecretAccessKey": secret, "Token": "", "Expiration": "2099-01-01T00:00:00Z"}
        return 200, [], json.dumps(keys).encode() if request.path.endswith("/role") else b"role"

    site.proxy.fault = metadata
    key, secret = site.access.pop("remote.storage.access.key.id"), site.access.pop("remote.storage.secret.access.key")
    mock = {"AWS_EC2_METADATA_SERVICE_ENDPOINT": site.proxy.url, "AWS_ACCESS_KEY_ID": "", "AWS_WEB_IDENTITY_TOKEN_FILE": "",
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "", "AWS_CONTAINER_CREDENTIALS_FULL_URI": "", "AWS_SESSION_TOKEN": ""}
    words = ("backup", "list", "s3://history/none")
    refused(site.command(*words, **mock), "AWS_ACCESS_KEY_ID")
    refused(site.command("start", f"--data-dir={site.work / 'unused'}", "--port=0", "--set=remote.storage.url=s3://history", **mock),
            "remote.storage.access.key.id")
    refused(site.command(*words, **mock | {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": "wrong"}), "SignatureDoesNotMatch")
    site.command(*words, **mock | {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}).check_returncode()
    expect("the questions to the metadata service", asked, [])
    expect("the errors", site.command(*words, "--set=remote.storage.credentials=instance", **mock).stderr, "")
    expect("whether it was asked", bool(asked), True)
