"""`walser dlq` and `walser group` on what Kafka's console share consumer rejects.

Half of the records are delayed, so the share group also has to get past hidden offsets.
"""

from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)

from clients.programs.stage import (
    PARTITIONS,
    WAIT_SECONDS_MAX,
    Program,
    Stage,
    expect,
    whole_lines,
)

JOBS = sorted(f"job {number}" for number in range(30))
GROUP_SETTINGS = {"errors.deadletterqueue.topic.name": "dlq.jobs", "share.auto.offset.reset": "earliest"}


def consume(stage: Stage, name: str, *options: str) -> Program:
    """Starts a member of the share group."""
    return stage.java(name, "org.apache.kafka.tools.consumer.ConsoleShareConsumer", "--bootstrap-server",
                      stage.bootstrap, "--topic", "jobs", "--group", "workers", *options)


def check(stage: Stage) -> str:
    """Rejects all jobs, discards one letter and redrives the others."""
    stage.create("jobs", "delivery.delay=true")
    stage.create("dlq.jobs", "errors.deadletterqueue.group.enable=true")
    admin = AdminClient({"bootstrap.servers": stage.bootstrap})
    group = ConfigResource("group", "workers", incremental_configs=[
        ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in GROUP_SETTINGS.items()])
    admin.incremental_alter_configs([group])[group].result()
    producer = stage.producer()
    for number, job in enumerate(JOBS):
        producer.produce("jobs", value=job, partition=number % PARTITIONS,
                         headers={"walser-deliver-after": str(number % 2 * 500)})
    expect("unsent records", producer.flush(WAIT_SECONDS_MAX), 0)

    def open_letters() -> int:
        return sum(row["letters"] for row in stage.walser("dlq", "list", "--group", "workers"))

    def column(name: str) -> list[int]:
        return [row[name] for row in stage.walser("group", "describe", "workers")[0]["offsets"]]

    member = consume(stage, "rejecting", "--reject")
    stage.eventually(lambda: expect("open letters", open_letters(), len(JOBS)))
    member.stop()
    dropped = stage.walser("dlq", "show", "dlq.jobs", "--max", "1")["record"]["value"]
    stage.walser("dlq", "discard", "dlq.jobs", "--max", "1")
    expect("redriven", stage.walser("dlq", "redrive", "dlq.jobs", "--rate", "20")["redriven"], len(JOBS) - 1)
    for partition in range(PARTITIONS):
        producer.produce("jobs", value="tomorrow", partition=partition, headers={"walser-deliver-after": "86400000"})
    expect("unsent records", producer.flush(WAIT_SECONDS_MAX), 0)
    member = consume(stage, "accepting")
    stage.eventually(lambda: expect("jobs", sorted([dropped, *whole_lines(member.out)]), JOBS))
    stage.eventually(lambda: expect("lag", column("lag"), [0] * PARTITIONS))
    member.stop()
    expect("open letters", open_letters(), 0)
    stage.eventually(lambda: stage.walser("group", "seek", "workers", "--to", "start"))
    expect("start offsets", column("start"), [0] * PARTITIONS)
    return f"{len(JOBS)} letters: one discarded, the others redriven and accepted"
