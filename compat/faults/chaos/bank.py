"""The rules for the history of `clients/bank.py`, and a planted fault for each. Pure.

| line | meaning |
|---|---|
| `leg ID ACCOUNT AMOUNT TURN BALANCE` | a leg was answered: it is the account's leg number TURN, and left this balance |
| `repeated ID TURN BALANCE` | the answer to a later repetition of that leg |
| `final ACCOUNT TURN BALANCE` | the account after all legs were answered |
| `confirmed`, `seen`, `stored` `ID PARTITION OFFSET` | where an event is, as told to its publisher, a subscriber, a Kafka reader |
| `worker MISHAP`, `waited SECONDS` | only for the summary |
| `problem TEXT` | a client complains |
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from harness.history import Trial, compare, plant, prove_rules

ACCOUNTS = tuple("abcdefgh")
OPENING_BALANCE = 1000
TOPIC = "transfers"
# The `--timeout` of the service.
TIMEOUT_SECONDS = 2

# The words after the first, by the first word of their lines.
History = dict[str, list[list[str]]]


def parse(lines: Iterable[str]) -> History:
    """Sorts the lines by their kind."""
    history: History = defaultdict(list)
    for kind, *words in map(str.split, lines):
        history[kind].append(words)
    return history


def _money(history: History) -> Iterator[tuple[str, str]]:
    finals = {account: (int(turn), int(balance)) for account, turn, balance in history["final"]}
    if len(finals) < len(ACCOUNTS):
        yield "unread", "the final balances are missing"
    elif (total := sum(balance for _, balance in finals.values())) != OPENING_BALANCE * len(ACCOUNTS):
        yield "sum", f"the accounts hold {total} instead of {OPENING_BALANCE * len(ACCOUNTS)}"
    for account, final in finals.items():
        legs = sorted((int(turn), int(balance), int(amount), leg) for leg, owner, amount, turn, balance in history["leg"]
                      if owner == account)
        wanted = len(legs), OPENING_BALANCE + sum(amount for _, _, amount, _ in legs)
        if final != wanted:
            yield "balance", f"account {account} has (legs, balance) {final}, but the acknowledged legs give {wanted}"
        before = 0, OPENING_BALANCE
        for turn, balance, amount, leg in legs:
            if (turn - 1, balance - amount) != before:
                yield "turn", f"leg {leg} left account {account} at {turn, balance}, but the leg before it at {before}"
            before = turn, balance
    answers = {leg: answer for leg, _, _, *answer in history["leg"]}
    for leg, *answer in history["repeated"]:
        if answer != answers[leg]:
            yield "repetition", f"leg {leg} got the answer {answers[leg]}, and later {answer}"


def _events(history: History) -> Iterator[tuple[str, str]]:
    stored = set(map(tuple, history["stored"]))
    confirmed = [(event, (partition, offset)) for event, partition, offset in history["confirmed"]]
    found = compare(confirmed, [(event, (partition, offset)) for event, partition, offset in sorted(stored)])
    for event in found.lost:
        yield "lost", f"the confirmed event {event} is not in the topic"
    for event in sorted(set(found.doubled) - set(found.unacknowledged)):
        yield "twice", f"the confirmed event {event} is in the topic more than once"
    places = dict(confirmed)
    for event in found.moved:
        partition, offset = places[event]
        yield "moved", f"the event {event} is not at offset {offset} of partition {partition}, where it was confirmed"

    for event, partition, offset in history["seen"]:
        if (event, partition, offset) not in stored:
            yield "vanished", f"a subscriber saw {event} at offset {offset} of partition {partition}, where it is not"
    if not history["seen"]:
        yield "unseen", "no subscriber saw an event"


def faults(history: History) -> dict[str, list[str]]:
    """What is wrong, by kind."""
    found = defaultdict(list)
    for kind, text in (*(("client", " ".join(words)) for words in history["problem"]), *_money(history), *_events(history)):
        found[kind].append(text)
    return found


def summary(history: History) -> str:
    """What was checked."""
    hangs = history["worker"].count(["hangs"])
    longest = max((int(seconds) for (seconds,) in history["waited"]), default=1)
    return (f"NATS: {len(history['leg'])} legs between actors, {len(history['confirmed'])} stored events; workers died "
            f"{len(history['worker']) - hangs} times and hung {hangs} times; the longest call took about {longest} s")


HEALTHY = """leg t-5 a -5 1 995
leg t+5 b 5 1 1005
leg u-2 b -2 2 1003
leg u+2 a 2 2 997
repeated t-5 1 995
confirmed t 0 0
confirmed u 0 1
seen u 0 1
stored t 0 0
stored u 0 1
final a 2 997
final b 2 1003
""" + "".join(f"final {account} 0 1000\n" for account in ACCOUNTS[2:])
# The kind of each fault, a text of the healthy history, and the text instead.
PLANTED = (
    ("sum", "final a 2 997", "final a 3 999"),
    ("balance", "final a 2 997\nfinal b 2 1003", "final a 1 995\nfinal b 1 1005"),
    ("turn", "leg u+2 a 2 2 997", "leg u+2 a 2 1 1002"),
    ("repetition", "repeated t-5 1 995", "repeated t-5 2 997"),
    ("unread", "final a 2 997\n", ""),
    ("lost", "stored t 0 0\n", ""),
    ("twice", "stored t 0 0", "stored t 0 0\nstored t 0 2"),
    ("moved", "confirmed t 0 0", "confirmed t 0 2"),
    ("vanished", "seen u 0 1", "seen v 0 1"),
    ("unseen", "seen u 0 1\n", ""),
)


def self_test() -> int:
    """Fails unless the rules find every planted fault, and none in a healthy history; returns their number."""
    def kinds(text: str) -> set[str]:
        return set(faults(parse(text.splitlines())))

    return prove_rules(kinds(HEALTHY), {kind: Trial(kind, kinds(plant(HEALTHY, old, new))) for kind, old, new in PLANTED})
