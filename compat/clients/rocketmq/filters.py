"""Random SQL filters give the same messages as in Apache's rocketmq-filter.

The filters leave out the differences that the guide lists. Where Apache refuses a filter or fails on a message, Walser is free.
"""

import random
import subprocess

from clients.rocketmq import apps
from clients.rocketmq.lab import Lab, expect
from clients.rocketmq.semantics import pair
from clients.rocketmq.stub import OK, SQL, ms

FILTERS, MESSAGES, NO_MESSAGE = 5000, 30, 40401
NAMES = ("a", "b", "c", "TAGS", "KEYS", "UNIQ_KEY")
TEXTS = ("0", "1", "5", "05", "+5", "-3", "1.5", "5.0", "1e1", "2f", "NaN", "1700000000000", "true", "TRUE", "false", "x",
         "xy", "it's", "k1 k2", "m1")
NUMBERS = ("0", "1", "5", "5L", "-3", "+1", "- -5", "1.5", "5.", ".5e1", "1E1", "1600000000000L", "1700000000000")


class Writer:
    """Writes random filters."""

    def __init__(self, dice: random.Random) -> None:
        self.dice, self.pick = dice, dice.choice

    def text(self) -> str:
        """A text in quotes."""
        return "'" + self.pick((*TEXTS, "")).replace("'", "''") + "'"

    def operand(self, depth: int) -> str:
        """Anything that can be compared."""
        name = self.pick(NAMES)
        rare = (f"({name})", f"-{name}", "NULL", f"({self.condition(depth - 1)})" if depth > 0 else name)
        return self.pick((name, name, self.pick(NUMBERS), self.pick(NUMBERS), self.text(), self.pick(("TRUE", "false")),
                          self.pick(rare)))

    def condition(self, depth: int) -> str:
        """A condition that is nested at most so deep."""
        if depth > 0 and self.dice.random() < 0.6:
            one, other = self.condition(depth - 1), self.condition(depth - 1)
            return self.pick((f"{one} AND {other}", f"{one} or {other}", f"({one}) /* or */ AND NOT ({other})", f"NOT ({one})"))
        left, maybe = self.pick((self.pick(NAMES), self.pick(NAMES), self.operand(depth))), self.pick(("", "NOT "))
        return self.pick((
            f"{left} {self.pick(('=', '<>'))} {self.operand(depth)}",
            f"{left}{self.pick(('=', '<>', '<', '<=', '>', '>='))}{self.operand(depth)}",
            f"{left} {maybe}BETWEEN {self.pick(NUMBERS)} AND {self.pick((*NUMBERS, *NAMES))}",
            f"{left} {maybe}IN ({self.text()},{self.text()})",
            f"{left} IS {maybe}NULL",
            f"{left} {maybe}{self.pick(('CONTAINS', 'STARTSWITH', 'ENDSWITH'))} {self.text()}",
            f"{maybe}{self.pick((*NAMES, 'TRUE', 'FALSE', 'NULL'))}",
        ))


def filters(lab: Lab) -> None:
    """Pulls all messages through each filter."""
    dice, lines = random.Random(len(lab.nodes)), []
    producer, consumer = pair(lab, "filters")
    for number in range(MESSAGES):
        properties = {name: dice.choice(TEXTS) for name in "abc" if dice.random() < 0.7}
        tag, keys = dice.choice(("", "x", "5")), ["k1", "k2"][:number % 3]
        producer.send(str(number), properties=properties, message_id=f"m{number}", tag=tag, keys=keys)
        seen = properties | {"TAGS": tag, "KEYS": " ".join(keys), "UNIQ_KEY": f"m{number}"}
        lines.append("\t".join(f"{name}={value}" for name, value in seen.items() if value))
    texts = [Writer(dice).condition(dice.randrange(3)) for _ in range(FILTERS)]
    for name, content in (("messages", lines), ("filters", texts)):
        (lab.work / name).write_text("\n".join(content))
    java = ["java", "-cp", f"{apps.built('apache')}/lib/*", str(apps.HERE / "Verdicts.java"), "messages", "filters"]
    verdicts = subprocess.check_output(java, cwd=lab.work, text=True).splitlines()
    accepted = [(text, verdict) for text, verdict in zip(texts, verdicts, strict=True) if verdict != "refused"]
    expect("Apache accepts most filters", len(accepted) > FILTERS / 2, True)
    for text, verdict in accepted:
        frames = consumer.call("PullMessage", None, batch_size=MESSAGES, long_polling_timeout=ms(1),
                               filter_expression={"type": SQL, "expression": text})
        expect(f"{text} is accepted ({frames[0].status.message})", frames[0].status.code in (OK, NO_MESSAGE), True)
        pulled = {int(frame.message.body) for frame in frames if frame.HasField("message")}
        wrong = [lines[at] for at, it in enumerate(verdict) if it != "E" and (it == "1") != (at in pulled)]
        expect(f"messages that {text} judges otherwise", wrong, [])
    print(f"{len(accepted)} filters agree")
