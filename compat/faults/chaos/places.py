"""The topics of a run, and the numbering of their partitions: a *place* is one partition of one of them.

`chaos` has a fixed number of replicas and `grown` has none. With `--join first`, `grown` is created while the first node is
alone, so it has to grow to three copies as the others join. Transactions write to `ledger` and to the compacted `table`.
The partitions of these two are not places, because their offsets have gaps; `transactions/` has their rules.
"""

CHAOS, GROWN = "chaos", "grown"
PLACES = [(CHAOS, partition) for partition in range(6)] + [(GROWN, partition) for partition in range(2)]
NUMBERS = {place: number for number, place in enumerate(PLACES)}
TOPICS = {topic: sum(name == topic for name, _ in PLACES) for topic in (CHAOS, GROWN)}
LEDGER, TABLE = "ledger", "table"
# Its leader writes a checkpoint, and trims the log before it.
SHARE_STATE = "__share_group_state"
PARTITIONS = {**TOPICS, LEDGER: 3, TABLE: 2}
TRANSACTIONAL = [(topic, partition) for topic in (LEDGER, TABLE) for partition in range(PARTITIONS[topic])]
# Tombstones and markers expire sooner than most faults end.
SETTINGS = {TABLE: {"cleanup.policy": "compact", "segment.ms": "1000", "delete.retention.ms": "1500",
                    "min.cleanable.dirty.ratio": "0.001", "file.delete.delay.ms": "1000"}}
# Consumer groups; each has the members of one client family.
GROUPS = {"confluent": "chaos.confluent", "aiokafka": "chaos.aiokafka"}


def is_compacted(topic: str) -> bool:
    """Whether the cleaner works on a topic, as it does on the internal ones except that of share groups."""
    return topic == TABLE or (topic.startswith("__") and topic != SHARE_STATE)


def name(place: int) -> str:
    """TOPIC-PARTITION."""
    topic, partition = PLACES[place]
    return f"{topic}-{partition}"
