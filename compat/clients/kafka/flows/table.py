"""The rows of the compatibility table, and the cells that a client cannot have.

Owns: row ids, their titles, and the fixed list of what each client lacks, with the reason. A run cannot decide that a
cell is n/a. A row that is not listed here must report a check, and a listed row must not; otherwise the run fails.
"""

from typing import NamedTuple


class Client(NamedTuple):
    """One column: a client in one version."""

    # The adapter: `clients/MODULE/adapter.py`.
    module: str
    # One of several versions; passed to `open_adapter` if it is not empty.
    variant: str = ""
    # The client whose entries in LACKS it shares; its own entries come on top, and None removes one.
    like: str = ""


CLIENTS = {
    "kcat": Client("kcat"),
    "confluent-kafka": Client("confluent_kafka"),
    "kafka-python": Client("kafka_python"),
    "kafka-python-2.0.2": Client("kafka_python_2_0", like="kafka-python"),
    "aiokafka": Client("aio_kafka"),
    "kafkajs": Client("kafkajs"),
    "platformatic": Client("platformatic"),
    "rdkafka": Client("rdkafka"),
    "rskafka": Client("rskafka"),
    "kafka-tools": Client("kafka_tools"),
    "kafka-clients": Client("kafka_clients", "4.4"),
    "kafka-clients-3.9": Client("kafka_clients", "3.9", like="kafka-clients"),
    "kafka-clients-2.8": Client("kafka_clients", "2.8", like="kafka-clients"),
    "franz-go": Client("franz_go"),
    "sarama": Client("sarama"),
    "kafka-go": Client("kafka_go"),
    "confluent-kafka-go": Client("confluent_go"),
    "confluent-kafka-go-1.9": Client("confluent_go", "1.9"),
}
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")

# flow -> rows it reports, in the order of the table.
FLOWS = {
    "topics": {
        "create-topic": "Create a topic",
        "list-topics": "List and describe topics",
        "add-partitions": "Add partitions",
        "topic-configs": "Read and change a topic's settings",
        "delete-topic": "Delete a topic",
    },
    "codecs": {
        **{f"{codec}{kind}": f"Produce and read, {codec}{', idempotent' if kind else ''}"
           for codec in CODECS for kind in ("", "-idempotent")},
        "keys": "Keys: text, empty, none",
        "headers": "Headers: repeated, empty, non-ASCII",
        "null-header": "Header without a value",
        "timestamps": "Timestamps set by the producer",
        "null-value": "Null value",
        "empty-value": "Empty value",
        "one-byte": "Record of 1 byte",
        "900kb": "Record of 900 KB",
        "binary": "Binary keys and values",
        "assign": "Read by assignment",
    },
    "group": {
        "group-eager": "Group of two, rebalance in between (eager)",
        "group-admin": "List, describe and reset groups",
        "delete-group": "Delete groups",
    },
    "cooperative": {
        "group-cooperative": "Group of two, rebalance in between (cooperative)",
    },
    "restart": {
        "commit-restart": "Commit, restart the broker, continue",
        "live-restart": "Producer and member stay open through the restart",
    },
    "four": {
        "group-four": "Four members coming and going (cooperative where the client has it)",
    },
    "consumer": {
        "consumer-four": "New group protocol (KIP-848): four members coming and going",
    },
    "migration": {
        "consumer-migration": "A live group moves to the new protocol and back",
    },
    "transactions": {
        "txn-commit": "Transaction: commit",
        "txn-abort": "Transaction: abort",
        "txn-offsets": "Transaction: consume, produce and commit offsets",
        "txn-fenced": "Transaction: fenced producer",
    },
    "read-committed": {
        "read-committed": "Read committed records only",
    },
    "static": {
        "static": "Static member restarts without a rebalance",
    },
    "resets": {
        "offset-reset": "Offset reset, earliest and latest: nothing committed, out of range",
        "rack": "Rack set, one node: reads from the leader",
    },
    "cuts": {
        "retention-cut": "Continue after retention has removed records",
        "delete-cut": "Continue after records were deleted",
    },
    "compaction": {
        "compaction": "Write to a compacted topic, read it after compaction",
    },
    "delay": {
        "delay": "Write and read records with `walser-deliver-after`",
    },
    "crowd": {
        "crowd": "5,000 topics: list all, write and read one",
    },
    "paused": {
        "paused": "Paused for longer than the session timeout",
    },
    "pump": {
        "pump-restart": "Idempotent and pipelined through a restart",
        "pump-kill": "Idempotent and pipelined through a kill",
    },
    "names": {
        "key-sizes": "Keys of 0 bytes to 100 KB",
        "header-sizes": "Headers of 0 bytes to 100 KB, 500 headers",
        "group-name": "Group id that is not ASCII",
        "client-id": "Client id that is not ASCII",
        "instance-id": "Instance id that is not ASCII",
        "header-name": "Header name that is not ASCII",
        "topic-name": "Error: topic name that is not ASCII",
    },
    "seek": {
        "seek-offset": "Seek by offset",
        "seek-time": "Seek by time",
        "list-offsets": "List first and last offset, and the offset of a time",
        "delete-records": "Delete records up to an offset",
        "log-dirs": "Sizes by log directory",
    },
    "missing-dir": {
        "two-log-dirs": "Two log directories, one of which goes missing",
    },
    "damage": {
        "damaged": "Error: damaged records",
        "damaged-seek": "Continue after damaged records",
    },
    "errors": {
        "unknown-topic": "Error: unknown topic",
        "too-large": "Error: record too large",
        "fenced": "Error: fenced member",
    },
    "text": {
        "text": "Large real text, line by line",
    },
    "interop": {
        "interop": "Read what every other client wrote, all codecs",
    },
    "admin": {
        "admin-served": "Every Admin call of the Java client that Walser serves",
        "admin-unserved": "Admin calls that Walser does not serve fail at once",
        "admin-all": "No Admin method is left out",
        "client-served": "Java consumer and producer calls beyond the flows above",
    },
    "cluster": {
        "cluster-id": "Id, brokers and features of the cluster",
        "quorum": "Members of the metadata quorum",
        "election": "Election of preferred leaders",
    },
    "verifiable": {
        "verifiable": "Verifiable producer and consumer, both group protocols",
    },
    "perf": {
        "perf": "Load generator",
    },
}

# The rows in which each of Apache Kafka's tools is used. A full run fails if one of them did not run.
TOOL_ROWS = {
    "kafka-topics": ("create-topic", "list-topics", "add-partitions", "delete-topic", "crowd", "topic-name"),
    "kafka-configs": ("topic-configs",),
    "kafka-console-producer": ("none", "gzip", "snappy", "lz4", "zstd", "keys", "headers", "null-value", "900kb",
                               "live-restart", "too-large", "text", "pump-restart", "pump-kill", "key-sizes",
                               "header-sizes", "header-name", "compaction", "delay"),
    "kafka-console-consumer": ("assign", "group-eager", "group-cooperative", "commit-restart", "live-restart",
                               "seek-offset", "fenced", "text", "interop", "group-four", "static", "offset-reset",
                               "rack", "retention-cut", "delete-cut", "paused", "group-name", "client-id",
                               "compaction", "delay", "consumer-four", "consumer-migration", "read-committed"),
    "kafka-verifiable-producer": ("verifiable",),
    "kafka-verifiable-consumer": ("verifiable",),
    "kafka-consumer-groups": ("group-admin", "delete-group", "seek-time"),
    "kafka-get-offsets": ("list-offsets",),
    "kafka-delete-records": ("delete-records",),
    "kafka-log-dirs": ("log-dirs", "two-log-dirs"),
    "kafka-producer-perf-test": ("perf",),
    "kafka-cluster": ("cluster-id",),
    "kafka-features": ("cluster-id",),
    "kafka-metadata-quorum": ("quorum",),
    "kafka-leader-election": ("election",),
}

ROWS = {row: title for rows in FLOWS.values() for row, title in rows.items()}
FLOW_OF = {row: flow for flow, rows in FLOWS.items() for row in rows}

_KCAT_ADMIN = "kcat has no administration commands"
_KAFKA_GO_IDEMPOTENT = "kafka-go has no idempotent producer"
_KCAT_ENDS = "kcat ends when it loses its last broker while it writes"
_CONFLUENT_GO_1_9 = "confluent-kafka-go 1.9 administers topics, settings and ACLs only"
_OTHER_PERF = "not a part of this client"
_KAFKAJS_STATIC = "kafkajs has no static members"
_KAFKA_PYTHON_OLD = "kafka-python 2.0.2 has no "
_JAVA_INSTANCE = "the Java client takes an instance id of ASCII letters, digits, '.', '_' and '-' only"
_PLATFORMATIC_RANGE = ("@platformatic/kafka ends its stream with an error if an offset is out of range; "
                       "it resets only if nothing is committed")
_ASKS_ON = "retries forever after CORRUPT_MESSAGE, and shows its user nothing"
_NO_GROUPS = "rskafka has no consumer groups"
_NO_IDEMPOTENCE = "rskafka has no idempotent producer"
_KIP_848 = (*FLOWS["consumer"], *FLOWS["migration"])
_CLASSIC = " has only the classic group protocol"
_TRANSACTIONS = tuple(FLOWS["transactions"])

LACKS = {
    "kcat": {
        **dict.fromkeys(_KIP_848, "librdkafka 2.0" + _CLASSIC),
        "txn-offsets": "kcat either reads or writes",
        "add-partitions": _KCAT_ADMIN,
        "topic-configs": _KCAT_ADMIN,
        "delete-topic": _KCAT_ADMIN,
        "group-admin": _KCAT_ADMIN,
        "delete-group": _KCAT_ADMIN,
        "delete-records": _KCAT_ADMIN,
        "pump-restart": _KCAT_ENDS,
        "pump-kill": _KCAT_ENDS,
        "log-dirs": _KCAT_ADMIN,
        "timestamps": "kcat cannot set a record's timestamp; the interop row checks those it reads",
        "perf": _OTHER_PERF,
    },
    "confluent-kafka": {
        "log-dirs": "librdkafka has no DescribeLogDirs",
        "perf": _OTHER_PERF,
    },
    "kafka-python": {
        **dict.fromkeys(_KIP_848, "kafka-python" + _CLASSIC),
        "null-header": "kafka-python cannot write a null header value; the interop row checks that it reads them",
        "perf": _OTHER_PERF,
    },
    "kafka-python-2.0.2": {
        **dict.fromkeys((*_TRANSACTIONS, "read-committed"), _KAFKA_PYTHON_OLD + "transactions"),
        **{f"{codec}-idempotent": "kafka-python 2.0.2 has no idempotent producer" for codec in CODECS},
        "group-cooperative": "kafka-python 2.0.2 has no cooperative assignor",
        "static": _KAFKA_PYTHON_OLD + "static members",
        "instance-id": _KAFKA_PYTHON_OLD + "static members",
        "rack": _KAFKA_PYTHON_OLD + "rack setting",
        "pump-restart": _KAFKA_PYTHON_OLD + "idempotent producer",
        "pump-kill": _KAFKA_PYTHON_OLD + "idempotent producer",
        "delete-records": "kafka-python 2.0.2 has no DeleteRecords",
        "log-dirs": "kafka-python 2.0.2 has no DescribeLogDirs",
    },
    "aiokafka": {
        **dict.fromkeys(_KIP_848, "aiokafka" + _CLASSIC),
        "damaged": f"aiokafka {_ASKS_ON} but a warning in the log without topic or offset",
        "group-cooperative": "aiokafka has no cooperative assignor",
        "delete-group": "aiokafka has no DeleteGroups",
        "log-dirs": "aiokafka has no DescribeLogDirs",
        "perf": _OTHER_PERF,
    },
    "rdkafka": {
        "log-dirs": "librdkafka has no DescribeLogDirs",
        "perf": _OTHER_PERF,
    },
    "rskafka": {
        **dict.fromkeys(_KIP_848, _NO_GROUPS),
        **dict.fromkeys((*_TRANSACTIONS, "read-committed"), "rskafka has no transactions"),
        "add-partitions": "rskafka has no CreatePartitions",
        "topic-configs": "rskafka has no requests for configurations",
        **{f"{codec}-idempotent": _NO_IDEMPOTENCE for codec in CODECS},
        "pump-restart": _NO_IDEMPOTENCE,
        "pump-kill": _NO_IDEMPOTENCE,
        "headers": "rskafka keeps headers in a map, so it cannot repeat a name",
        "null-header": "rskafka can neither write nor read a null header value; "
                       "its interop row leaves out the clients that write them",
        **{row: _NO_GROUPS for row in (
            "group-eager", "group-cooperative", "group-admin", "delete-group", "commit-restart", "fenced",
            "group-four", "static", "offset-reset", "paused", "group-name", "instance-id", "rack", "client-id",
            "retention-cut", "delete-cut",
        )},
        "log-dirs": "rskafka has no DescribeLogDirs",
        "perf": _OTHER_PERF,
    },
    "platformatic": {
        "assign": "@platformatic/kafka has no manual assignment; it reads in a group of one instead",
        "group-cooperative": "@platformatic/kafka has no cooperative assignor",
        "rack": "@platformatic/kafka has no rack setting",
        "static": "@platformatic/kafka leaves the group when it closes, even with an instance id",
        "fenced": "a fenced member of @platformatic/kafka joins again, and shows its user no error",
        "offset-reset": _PLATFORMATIC_RANGE,
        "retention-cut": _PLATFORMATIC_RANGE,
        "delete-cut": _PLATFORMATIC_RANGE,
        "perf": _OTHER_PERF,
    },
    "kafkajs": {
        **dict.fromkeys(_KIP_848, "kafkajs" + _CLASSIC),
        "damaged": f"kafkajs {_ASKS_ON} but errors in the log; it rejoins its group every few seconds",
        "assign": "kafkajs has no manual assignment; it reads in a group of one instead",
        "null-header": "kafkajs cannot write a null header value; the interop row checks that it reads them",
        "group-cooperative": "kafkajs has no cooperative assignor",
        "log-dirs": "kafkajs has no DescribeLogDirs",
        "static": _KAFKAJS_STATIC,
        "instance-id": _KAFKAJS_STATIC,
        "perf": _OTHER_PERF,
    },
    "franz-go": {
        "damaged": f"franz-go {_ASKS_ON}",
        "perf": _OTHER_PERF,
    },
    "sarama": {
        **dict.fromkeys(_KIP_848, "sarama" + _CLASSIC),
        "instance-id": "sarama takes an instance id of ASCII letters, digits, '.', '_' and '-' only",
        "perf": _OTHER_PERF,
    },
    "kafka-go": {
        **dict.fromkeys(_TRANSACTIONS, "kafka-go writes no producer id into its batches, so no transaction can hold them"),
        "read-committed": "kafka-go ignores the list of aborted transactions, and returns their records",
        **dict.fromkeys(_KIP_848, "kafka-go" + _CLASSIC),
        "damaged": "kafka-go shows the error in some runs; in others it stops reading before the damage and shows none",
        **{f"{codec}-idempotent": _KAFKA_GO_IDEMPOTENT for codec in CODECS},
        "group-cooperative": "kafka-go has no cooperative assignor",
        "delete-records": "kafka-go has no DeleteRecords",
        "log-dirs": "kafka-go has no DescribeLogDirs",
        "static": "kafka-go's Reader and ConsumerGroup have no static members; the error row uses its low-level Client",
        "rack": "kafka-go has no client.rack",
        "delete-cut": "kafka-go has no DeleteRecords",
        "pump-restart": _KAFKA_GO_IDEMPOTENT,
        "pump-kill": _KAFKA_GO_IDEMPOTENT,
        "instance-id": "kafka-go's Reader and ConsumerGroup have no static members",
        "perf": _OTHER_PERF,
    },
    "confluent-kafka-go": {
        "log-dirs": "librdkafka has no DescribeLogDirs",
        "perf": _OTHER_PERF,
    },
    "confluent-kafka-go-1.9": {
        **dict.fromkeys(_KIP_848, "librdkafka 1.9" + _CLASSIC),
        "group-admin": _CONFLUENT_GO_1_9,
        "delete-group": _CONFLUENT_GO_1_9,
        "delete-records": _CONFLUENT_GO_1_9,
        "delete-cut": _CONFLUENT_GO_1_9,
        "log-dirs": "librdkafka has no DescribeLogDirs",
        "perf": _OTHER_PERF,
    },
    "kafka-tools": {
        **dict.fromkeys(_TRANSACTIONS, "the console producer has no transactions; the load generator's row uses them"),
        "damaged": "the console consumer logs the Java client's error with topic and offset, but ends with code 0",
        "timestamps": "the console producer cannot set a record's timestamp; "
                      "the interop row checks those that the console consumer reads",
        "binary": "the console producer takes lines of UTF-8 text; "
                  "the interop row checks the bytes that the console consumer prints",
        "instance-id": _JAVA_INSTANCE,
    },
    "kafka-clients": {
        "instance-id": _JAVA_INSTANCE,
        "perf": _OTHER_PERF,
    },
    "kafka-clients-2.8": {
        **dict.fromkeys(_KIP_848, "kafka-clients 2.8" + _CLASSIC),
    },
}

# What a green cell does not cover, because the client cannot do it with any broker.
LEFT_OUT = {
    "kcat": dict.fromkeys(("txn-commit", "txn-abort"), "with one topic instead of two: kcat writes to only one"),
    "kafka-go": {
        "interop": "without lz4 from aiokafka and rskafka: pierrec/lz4 4.1.15, which kafka-go pins, rejects the "
                   "block checksums in their frames",
    },
    "rskafka": {
        "interop": "without the clients that write null header values, which it cannot represent",
    },
}

# Clients whose consumers survive no failover, whatever the broker. In a cluster they read only while no node dies.
NO_FAILOVER = {
    "platformatic": "its consumer looks up the group's coordinator only once, and crashes if that node is gone",
}

# Rows that only one client has: row -> its adapter, and the reason.
_JAVA = ("kafka_clients", "checks the Java client's own interfaces, call by call")
ONLY = {row: _JAVA for row in FLOWS["admin"]}
ONLY |= {row: ("kafka_tools", "checks what Kafka's tools show of the cluster") for row in FLOWS["cluster"]}
ONLY["verifiable"] = ("kafka_tools", "checks two of Kafka's tools")
ONLY["two-log-dirs"] = ("kafka_tools", "checks what kafka-log-dirs.sh shows for each directory")


def lacks(client, row):
    """Why this client cannot have this row, or None."""
    if row in ONLY and CLIENTS[client].module != ONLY[row][0]:
        return ONLY[row][1]
    own = LACKS.get(client, {})
    if row in own:
        return own[row]
    return LACKS.get(CLIENTS[client].like, {}).get(row)


def left_out(client, row):
    """What a check of this client and row leaves out, or None."""
    return LEFT_OUT.get(client, {}).get(row)


def check_table():
    """Fails if the table names a row or a client that does not exist."""
    for client, cells in (*LACKS.items(), *LEFT_OUT.items()):
        assert client in CLIENTS, client
        for row in cells:
            assert row in ROWS, (client, row)
    for client in CLIENTS.values():
        assert not client.like or client.like in CLIENTS, client
