"""Kafka Streams with exactly_once_v2: two instances of `Application.java`, and input that never pauses.

One instance is killed and comes back without its state. Then a node is killed. The output must equal a batch
computation. Caching is off, so every update is written, and a lost or repeated one shows.
"""

import collections
import itertools
import random
import shutil
import time
from typing import Any

from clients.programs.stage import WAIT_SECONDS_MAX, Stage, expect

GROUP = "application"
WORDS = [f"word{number}" for number in range(60)]
WORDS_IN_LINE = 4
WINDOW_MS = 5000
SERDE = "org.apache.kafka.common.serialization.Serdes$StringSerde"


def updates(records: list[tuple[float, Any]]) -> dict[str, list[str]]:
    """The values of each key, in order."""
    found = collections.defaultdict(list)
    for _, record in records:
        found[record.key().decode()].append((record.value() or b"").decode())
    return dict(found)


class Input:
    """Writes lines and labels, and computes what must come out."""

    def __init__(self, stage: Stage) -> None:
        self.producer = stage.producer()
        self.lines: list[tuple[str, str, int]] = []
        self.labels: dict[str, str] = {}
        self._dice = random.Random(1)

    def write(self) -> None:
        """Writes one line, a bit out of order in time, and changes one label."""
        author, line = f"author{self._dice.randrange(9)}", " ".join(self._dice.choices(WORDS, k=WORDS_IN_LINE))
        at = int(time.time() * 1000) - self._dice.randrange(2 * WINDOW_MS)
        self.producer.produce("lines", key=author, value=line, timestamp=at)
        self.lines.append((author, line, at))
        word = self._dice.choice(WORDS[::2])
        self.labels[word] = f"label{len(self.lines)}"
        self.producer.produce("labels", key=word, value=self.labels[word])
        self.producer.poll(0)

    def compare(self, output: dict[str, list[tuple[float, Any]]]) -> None:
        """Fails unless the output is complete and right."""
        totals = collections.Counter(word for _, line, _ in self.lines for word in line.split())
        expect("counts", updates(output["counts"]),
               {word: [str(count + 1) for count in range(total)] for word, total in totals.items()})
        lengths = collections.defaultdict(list)
        for author, line, at in self.lines:
            lengths[f"{author}@{at - at % WINDOW_MS}"].append(len(line))
        expect("windows", updates(output["windows"]),
               {window: [str(total) for total in itertools.accumulate(each)] for window, each in lengths.items()})
        # The updates of a join depend on how its inputs interleave. Its result does not.
        expect("joined", {word: values[-1] for word, values in updates(output["joined"]).items()},
               {word: f"{label}:{totals[word]}" for word, label in self.labels.items() if word in totals})


def check(stage: Stage, protocol: str, more: dict[str, int]) -> str:
    """Runs the application with one group protocol."""
    for topic in ("lines", "labels", "counts", "windows", "joined"):
        stage.create(topic)
    output = {topic: stage.follow(topic) for topic in ("counts", "windows", "joined")}
    first, _ = (stage.java(name, "Application", stage.properties(name, {
        "application.id": GROUP, "bootstrap.servers": stage.bootstrap, "state.dir": stage.work / name,
        "processing.guarantee": "exactly_once_v2", "group.protocol": protocol, "replication.factor": stage.nodes,
        "default.key.serde": SERDE, "default.value.serde": SERDE, "statestore.cache.max.bytes": 0,
        "commit.interval.ms": 1000, **more,
    })) for name in ("first", "second"))
    given = Input(stage)

    def both_work() -> None:
        group = stage.walser("group", "describe", GROUP)[0]
        busy = [bool(member.get("active_tasks") or member.get("partitions")) for member in group["members"]]
        expect("the group", (group["kind"], group["state"], busy), (protocol, "Stable", [True, True]))

    def catch_up() -> None:
        lines = len(given.lines) + 10
        wanted = collections.Counter(word for _, line, _ in given.lines for word in line.split())
        stage.progress("counts", lambda: len(output["counts"]), lines * WORDS_IN_LINE)
        # One task may be stuck while the others go on.
        stage.eventually(lambda: expect("words that are not counted yet", list(
            wanted - collections.Counter(record.key().decode() for _, record in output["counts"])), []))

    stage.eventually(both_work)
    with stage.repeating(given.write, 0.1):
        catch_up()
        first.kill()
        catch_up()
        shutil.rmtree(stage.work / first.name)
        first.start()
        stage.progress("members", lambda: len(stage.walser("group", "describe", GROUP)[0]["members"]), 2)
        catch_up()
        stage.kill_node(catch_up)
        catch_up()
    expect("unsent records", given.producer.flush(WAIT_SECONDS_MAX), 0)
    stage.eventually(lambda: given.compare(output))
    return f"{len(given.lines)} lines, {sum(map(len, output.values()))} updates, equal to the batch computation"


def classic(stage: Stage) -> str:
    """The clients assign the tasks."""
    return check(stage, "classic", {"session.timeout.ms": 10_000})


def streams(stage: Stage) -> str:
    """The broker assigns the tasks (KIP-1071)."""
    return check(stage, "streams", {})
