"""The checks. Each has a topic and a share group with its own name."""

import json
from collections import Counter, defaultdict
from itertools import pairwise

from confluent_kafka import Producer

from clients.queues.clients import SECONDS_MAX, TOOLS, Clients, expect, wait

STATE_TOPIC = "__share_group_state"
KINDS = {7: "bad", 31: "poison", 50: "flaky", 77: "slow"}
BACKOFF_MS = 100
DELIVERIES_MAX = 5
PARTITIONS = 3


class Jobs:
    """Four workers on one topic. In a cluster, two of its three leaders do not lead the dead-letter topic."""

    def __init__(self, clients: Clients, name: str) -> None:
        self.clients, self.name = clients, name
        self.values: list[str] = []
        clients.create(name, PARTITIONS, {})
        clients.configure(name, f"errors.deadletterqueue.topic.name=dlq.{name}",
                      "errors.deadletterqueue.copy.record.enable=true", f"share.retry.backoff.ms={BACKOFF_MS}")
        self.workers = [clients.worker(name, client, mode)
                        for client in ("java", "franz-go") for mode in ("batch_optimized", "record_limit")]
        self.until_all_work()

    def add(self, count: int) -> None:
        """Produces records."""
        values = [f"{KINDS.get(n % 100, 'good')}-{n}" for n in range(len(self.values), len(self.values) + count)]
        self.clients.produce(self.name, values)
        self.values += values

    def until_all_work(self) -> None:
        """Produces until every worker has got something."""
        def all_work() -> bool:
            self.add(30)
            return all(worker.lines("got") for worker in self.workers)
        wait("every worker gets records", all_work)

    def deliveries(self) -> dict[str, list[tuple[int, int]]]:
        """The time and the delivery count of each delivery, by value."""
        seen = defaultdict(list)
        for value, count, time_ms in (line for worker in self.workers for line in worker.lines("got")):
            seen[value].append((int(time_ms), int(count)))
        return seen

    def finish(self) -> int:
        """Checks what has to hold whatever was killed. Returns how many letters were repeated."""
        dead = {value for value in self.values if value.startswith(("bad", "poison"))}
        wait("every record is delivered", lambda: set(self.deliveries()) == set(self.values))
        wait("all letters", lambda: dead <= {it.value().decode() for it in self.clients.read(f"dlq.{self.name}")})
        wait("no lag", lambda: [row[1] for row in self.clients.offsets(self.name)] == ["0"] * PARTITIONS)
        for worker in self.workers:
            worker.stop()
        confirmed = Counter(value for worker in self.workers for line in worker.lines("confirmed") for value in line)
        expect("most records are confirmed", len(confirmed) > len(self.values) / 2)
        expect("confirmed twice", [value for value, times in confirmed.items() if times > 1], [])
        letters = self.clients.read(f"dlq.{self.name}")
        expect("healthy records with a letter", {it.value().decode() for it in letters} - dead, set())
        for letter in letters:
            headers = dict(letter.headers())
            expect("a letter", (letter.key(), headers["own"], headers["__dlq.errors.group"].decode()),
                   (letter.value(), letter.value(), self.name))
        return len(letters) - len(dead)


def work(clients: Clients) -> str:
    """Without faults, each record is delivered exactly as often as its consumers ask for."""
    jobs = Jobs(clients, "work")
    jobs.add(2_000)
    expect("repeated letters", jobs.finish(), 0)
    for value, deliveries in jobs.deliveries().items():
        deliveries.sort()
        times = {"poison": DELIVERIES_MAX, "flaky": 2}.get(value.partition("-")[0], 1)
        expect(f"the deliveries of {value}", [count for _, count in deliveries], list(range(1, times + 1)))
        for (before, count), (after, _) in pairwise(deliveries):
            expect(f"the backoff of {value}", after - before >= BACKOFF_MS * 2 ** (count - 1))
    return f"{len(jobs.values)} records"


def kills(clients: Clients) -> str:
    """kill -9 of the leaders of the queue, its state and its dead-letter topic, while the workers are busy."""
    jobs = Jobs(clients, "kills")
    jobs.add(100)
    wait("the dead-letter topic", lambda: "dlq.kills" in clients.admin.list_topics(timeout=SECONDS_MAX).topics)
    for topic in ("kills", STATE_TOPIC, "dlq.kills"):
        node = clients.leader(topic)
        jobs.add(2_000)
        node.kill()
        if clients.brokers.size == 1:
            node.start()
        jobs.add(100)
        wait("the workers go on", lambda: len(jobs.deliveries()) == len(jobs.values))
        if clients.brokers.size > 1:
            node.start()
        clients.brokers.settle()
    repeated = jobs.finish()
    again = sum(len(seen) - 1 for value, seen in jobs.deliveries().items() if value.startswith("good"))
    return f"{len(jobs.values)} records, {again} repeated deliveries, {repeated} repeated letters"


def drain(clients: Clients, name: str, client: str, values: list[str], end: int) -> None:
    """One worker gets exactly these values, and the queue reaches the end of the log."""
    worker = clients.worker(name, client)
    wait("the last record", lambda: any(values[-1] in line for line in worker.lines("confirmed")))
    wait("the end of the log", lambda: clients.offsets(name) == [[str(end), "0"]])
    worker.stop()
    expect(f"what {client} got", [line[0] for line in worker.lines("got")], values)


def committed(clients: Clients) -> str:
    """With read_committed, a group gets neither aborted records nor those of an open transaction."""
    clients.create("committed", 1, {})
    clients.configure("committed", "share.isolation.level=read_committed")
    producer = Producer({**clients.settings, "transactional.id": "committed", "transaction.timeout.ms": 600_000})
    producer.init_transactions(SECONDS_MAX)
    for value, end in (("first", producer.commit_transaction), ("aborted", producer.abort_transaction),
                       ("second", producer.commit_transaction), ("open", None)):
        producer.begin_transaction()
        producer.produce("committed", value)
        producer.flush(SECONDS_MAX)
        if end:
            end(SECONDS_MAX)
    expect("the console", clients.console("committed", 2), ["first", "second"])
    clients.produce("committed", ["third"])
    producer.commit_transaction(SECONDS_MAX)
    drain(clients, "committed", "franz-go", ["open", "third"], 9)
    return "4 transactions"


def compacted(clients: Clients) -> str:
    """Both clients get past the gaps that compaction leaves in and between batches."""
    clients.create("compacted", 1, {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"})
    clients.produce("compacted", [f"key-{n}" for n in range(200)])
    clients.produce("compacted", [f"key-{n}" for n in range(200) if n % 3 or 50 < n < 150])

    def is_compacted() -> bool:
        clients.produce("compacted", [f"filler-{clients.read('compacted')[-1].offset()}"])
        return sum(record.key().startswith(b"key") for record in clients.read("compacted")) == 200
    wait("compaction", is_compacted)
    records = clients.read("compacted")
    for client in ("java", "franz-go"):
        clients.share_groups("--reset-offsets --group compacted --topic compacted --to-earliest --execute")
        drain(clients, "compacted", client, [record.value().decode() for record in records], records[-1].offset() + 1)
    return f"{len(records)} records at {records[-1].offset() + 1} offsets"


def delayed(clients: Clients) -> str:
    """On a topic with delayed delivery, a group gets a delayed record once, when it is due."""
    clients.create("delayed", 1, {"delivery.delay": "true"})
    clients.configure("delayed")
    for value, delay_ms in (("tomorrow", "86400000"), ("soon", "3000")):
        clients.producer.produce("delayed", value, headers={"walser-deliver-after": delay_ms})
    clients.produce("delayed", ["now"])
    wait("the record is due", lambda: len(clients.read("delayed")) == 2)
    worker = clients.worker("delayed", "java")
    wait("no lag", lambda: [row[1] for row in clients.offsets("delayed")] == ["0"])
    worker.stop()
    expect("what the group got", sorted(line[0] for line in worker.lines("got")), ["now", "soon"])
    return "3 records"


def tools(clients: Clients) -> str:
    """The console share consumer, kafka-share-groups, and Kafka's formatter for the state topic."""
    values = [f"good-{n}" for n in range(10)]
    clients.create("tools", 1, {})
    clients.configure("tools")
    clients.produce("tools", values)
    expect("the console", clients.console("tools", 10), values)
    clients.produce("tools", values[:3])
    expect("start and lag", clients.offsets("tools"), [["10", "3"]])
    expect("the group is listed", "tools" in clients.share_groups("--list").split())
    for change in ("--reset-offsets --topic tools --to-earliest --execute", "--delete-offsets --topic tools", "--delete"):
        clients.share_groups(f"--group tools {change}")
        expect(f"the console after {change}", clients.console("tools", 13), values + values[:3])
    count = len(clients.read(STATE_TOPIC))
    shown = clients.tool(TOOLS + "ConsoleConsumer", f"--topic {STATE_TOPIC} --partition 0 --offset earliest "
                     f"--max-messages {count} --formatter {TOOLS}group.share.ShareGroupStateMessageFormatter")
    records = json.loads("[" + shown.replace("\n", "").replace("}{", "},{") + "]")
    expect("records that Kafka can read", len(records), count)
    ours = [record["value"] for record in records if record["key"]["data"]["groupId"] == "tools"]
    expect("the stored start", ours[-1]["data"]["startOffset"], 13)
    return f"Kafka read {count} records of the state topic"


ALL = {check.__name__: check for check in (work, kills, committed, compacted, delayed, tools)}
