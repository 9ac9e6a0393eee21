"""kafka-verifiable-producer and kafka-verifiable-consumer, which Kafka's own system tests use, while a node is killed.

The consumer must get every acknowledged record at the offset that the producer was told, and commit the end.
"""

import json
from typing import Any

from clients.programs.stage import PARTITIONS, Program, Stage, expect, whole_lines


def events(program: Program, name: str) -> list[dict[str, Any]]:
    """The events of one kind that a tool has printed."""
    return [json.loads(line) for line in whole_lines(program.out) if f'"{name}"' in line]


def places(program: Program, name: str) -> dict[tuple[int, int], str]:
    """The value at each partition and offset."""
    return {(event["partition"], event["offset"]): event["value"] for event in events(program, name)}


def check(stage: Stage, protocol: str) -> str:
    """Runs both tools with one group protocol."""
    stage.create("numbers")
    common = ("--bootstrap-server", stage.bootstrap, "--topic", "numbers")
    reader = stage.java("consumer", "org.apache.kafka.tools.VerifiableConsumer", *common, "--group-id", "readers",
                        "--group-protocol", protocol, "--verbose")
    # The tool turns retries off by default.
    settings = stage.properties("producer", {"retries": 1_000_000, "enable.idempotence": "true", "linger.ms": 100})
    writer = stage.java("producer", "org.apache.kafka.tools.VerifiableProducer", *common, "--throughput", "100",
                        "--repeating-keys", "30", "--command-config", settings)

    def catch_up() -> None:
        target = len(events(writer, "producer_send_success")) + 300
        stage.progress("consumed records", lambda: len(events(reader, "record_data")), target)

    def has_committed() -> None:
        group = stage.walser("group", "describe", "readers")[0]
        expect("kind and lag", (group["kind"], [row["lag"] for row in group["offsets"]]), (protocol, [0] * PARTITIONS))

    catch_up()
    stage.kill_node(catch_up)
    catch_up()
    writer.stop()
    # The tool may try one more record while SIGTERM closes its producer.
    failed = [event for event in events(writer, "producer_send_error") if "close" not in event["message"]]
    expect("failed records", failed, [])
    sent = places(writer, "producer_send_success")
    stage.eventually(lambda: expect("consumed records", places(reader, "record_data"), sent))
    stage.eventually(has_committed)
    return f"{len(sent)} records, each consumed at its acknowledged offset"


def classic(stage: Stage) -> str:
    """With JoinGroup and SyncGroup."""
    return check(stage, "classic")


def consumer(stage: Stage) -> str:
    """With KIP-848."""
    return check(stage, "consumer")
