"""Makes a program from a seed. A program is data, and does not depend on any answer.

Programs avoid what depends on time, such as `max_age` and `ack_wait`, and on how a server counts its stored bytes.
"""

from collections.abc import Collection
from random import Random
from typing import Any, NamedTuple

# Subjects and filters are relative to the stream's name.
SUBJECTS = ("a.x", "a.y", "b.x", "b.y", "c.x")
FILTERS = (*SUBJECTS, "a.*", "b.*", "*.x", ">")
CONSUMERS = ("one", "two", "three")
RETENTIONS = ("limits", "workqueue", "interest")
# How often each kind of step is chosen.
WEIGHTS = {"publish": 40, "get": 8, "direct_get": 4, "delete": 5, "purge": 3, "update": 2, "add_consumer": 7, "delete_consumer": 1,
           "pull": 14, "ack": 14, "nak": 2}
# No delivery times out during a program.
ACK_WAIT_NANOS = 3600 * 10**9
Arguments = dict[str, Any]


class Step(NamedTuple):
    """A method of `session.Session`, with its arguments."""

    kind: str
    arguments: Arguments


class Generator:
    """Each method chooses the arguments for the step of its name."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.retention = RETENTIONS[seed % len(RETENTIONS)]

    def sometimes(self, probability: float, **arguments: object) -> Arguments:
        """These arguments, or none."""
        return arguments if self.random.random() < probability else {}

    def limits(self) -> Arguments:
        """The settings that an update may change."""
        choice = self.random.choice
        limits: Arguments = {"max_msgs": choice((-1, -1, 4, 12)), "max_msgs_per_subject": choice((-1, -1, 1, 3)),
                             "max_msg_size": choice((-1, -1, 300)), "discard": choice(("old", "old", "new"))}
        may_refuse_per_subject = limits["discard"] == "new" and limits["max_msgs_per_subject"] > 0
        return limits | {"discard_new_per_subject": may_refuse_per_subject and choice((False, True))}

    def create(self) -> Arguments:
        return {"config": self.limits() | {"retention": self.retention, "allow_direct": True,
                                           "allow_rollup_hdrs": self.random.random() < 0.8}}

    def update(self) -> Arguments:
        return {"limits": self.limits()}

    def publish(self) -> Arguments:
        choice = self.random.choice
        headers = self.sometimes(0.25, **{"Nats-Msg-Id": f"id-{self.random.randrange(12)}"})
        headers |= self.sometimes(0.05, **{"Nats-Rollup": choice(("sub", "sub", "all"))})
        # A publish has at most one condition, because no rule says which of two errors a server reports.
        condition = choice(("sequence", "subject_sequence", "subject_absent", "id", "stream")) if self.random.random() < 0.35 else ""
        # One nats-server checks a sequence before the id, and a cluster after it. Walser does as a cluster does.
        if "sequence" in condition or condition == "subject_absent":
            headers.pop("Nats-Msg-Id", None)
        return {"subject": choice(SUBJECTS), "size": choice((0, 10, 10, 10, 10, 400)), "headers": headers, "condition": condition,
                "error": choice((0, 0, 0, 1))}

    def get(self) -> Arguments:
        """`back` counts from the sequence after the last one."""
        choice, back = self.random.choice, self.random.randrange(8)
        requests: list[Arguments] = [{"back": back}, {"last_by_subj": choice(SUBJECTS)}, {"back": back, "next_by_subj": choice(FILTERS)}]
        return choice(requests)

    direct_get = get

    def delete(self) -> Arguments:
        return {"back": self.random.randrange(8)}

    def purge(self) -> Arguments:
        extents: list[Arguments] = [{}, {"keep": self.random.randint(1, 3)}, {"back": self.random.randrange(6)}]
        return self.sometimes(0.7, subject=self.random.choice(FILTERS)) | self.random.choice(extents)

    def add_consumer(self) -> Arguments:
        choice = self.random.choice
        config: Arguments = {"ack_policy": "explicit", "deliver_policy": "all", "ack_wait": ACK_WAIT_NANOS}
        # A work queue refuses each of the other policies, so a consumer has at most one of them.
        policies: list[Arguments] = [{"ack_policy": "all"}, {"ack_policy": "none"}, {"deliver_policy": "new"},
                                     {"deliver_policy": "last"}, {"deliver_policy": "last_per_subject"},
                                     {"deliver_policy": "by_start_sequence", "opt_start_seq": self.random.randint(1, 10)}]
        # nats-server keeps a message for a consumer that starts after it.
        if self.retention == "interest":
            policies.pop()
        config |= self.sometimes(0.2 if self.retention == "workqueue" else 0.6, **choice(policies))
        return {"name": choice(CONSUMERS), "subject": choice(FILTERS), "config": config}

    def delete_consumer(self) -> Arguments:
        return {"name": self.random.choice(CONSUMERS)}

    def pull(self) -> Arguments:
        """`which` chooses among the consumers that exist."""
        return {"which": self.random.randrange(60), "batch": self.random.randint(1, 5)}

    def ack(self) -> Arguments:
        """`which` chooses among the deliveries that are not settled."""
        return {"which": self.random.randrange(60), "verb": self.random.choice(("+ACK", "+ACK", "", "+TERM"))}

    def nak(self) -> Arguments:
        return {"which": self.random.randrange(60)}


def program(seed: int, length: int, without: Collection[str] = ()) -> list[Step]:
    """Leaving out a kind of step does not change the other steps."""
    generator = Generator(seed)
    kinds = ["create", *generator.random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=length)]
    steps = [Step(kind, getattr(generator, kind)()) for kind in kinds]
    return [step for step in steps if step.kind not in without]
