"""What must hold after any kills. The rules only compare records, and do no I/O.

Each request has a text of its own, which identifies its message in the inbox and on all channels.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from harness.history import doubled, lost, unexpected


@dataclass
class Stored:
    """A message as the broker has it at the end."""

    text: str
    id: str
    state: str
    # The state of each delivery, by channel.
    deliveries: dict[str, str]


@dataclass
class Account:
    """What the clients were told about one user, and what was found at the end."""

    credits_given: int = 0
    # The id of each acknowledged send, by text.
    acknowledged: dict[str, str] = field(default_factory=dict)
    # The texts whose cancel succeeded, whose cancel came too late, and that are due after the run.
    cancelled: set[str] = field(default_factory=set)
    too_late: set[str] = field(default_factory=set)
    far: set[str] = field(default_factory=set)

    credits_free: int = 0
    stored: list[Stored] = field(default_factory=list)
    inbox: list[str] = field(default_factory=list)
    stream: list[str] = field(default_factory=list)
    # The text and the id of each request that arrived, by channel. WeChat's have no id.
    arrived: dict[str, list[tuple[str, str]]] = field(default_factory=dict)


@dataclass
class History:
    """All accounts by user, and the answer to each broadcast: its recipients, and whether it met a change of leader."""

    accounts: dict[str, Account] = field(default_factory=dict)
    broadcasts: dict[str, tuple[int, bool]] = field(default_factory=dict)


def acknowledged_once(account: Account, history: History) -> Iterator[str]:
    """The broker has each acknowledged message once, with its id, and no message that it refused."""
    yield from (f"{text} is stored more than once" for text in doubled(it.text for it in account.stored))
    ids = {it.text: it.id for it in account.stored}
    yield from (f"{text} has the id {ids.get(text)}, not {it}" for text, it in account.acknowledged.items() if ids.get(text) != it)
    yield from (f"{it} was not acknowledged" for it in unexpected([*account.acknowledged, *history.broadcasts], ids))


def answers_hold(account: Account, _: History) -> Iterator[str]:
    """A message is cancelled if a client was told so. Otherwise it is sent, unless it is not due yet."""
    for it in account.stored:
        wanted = "cancelled" if it.text in account.cancelled else "waiting" if it.text in account.far else "sent"
        if it.state != wanted or (it.text in account.too_late and it.state != "sent"):
            yield f"{it.text} is {it.state}"


def inbox_once(account: Account, _: History) -> Iterator[str]:
    """The inbox has each sent message once, and nothing else."""
    sent = [it.text for it in account.stored if it.state == "sent"]
    yield from (f"{it} is not in the inbox" for it in lost(sent, account.inbox))
    yield from (f"{it} is in the inbox more than once" for it in doubled(account.inbox))
    yield from (f"{it} is in the inbox, and was not sent" for it in unexpected(sent, account.inbox))


def stream_once(account: Account, _: History) -> Iterator[str]:
    """A stream that resumes has the notices of the inbox, in their order."""
    if account.stream != account.inbox:
        streamed, listed = Counter(account.stream), Counter(account.inbox)
        yield f"the stream differs: it lacks {list(listed - streamed)} and adds {list(streamed - listed)}"


def credits_add_up(account: Account, _: History) -> Iterator[str]:
    """Credits given = free + reserved + spent."""
    states = Counter(it.state for it in account.stored)
    if account.credits_given != account.credits_free + states["waiting"] + states["sent"]:
        yield f"{account.credits_given} given, {account.credits_free} free, {states['waiting']} reserved, {states['sent']} spent"


def only_sent_arrive(account: Account, _: History) -> Iterator[str]:
    """A channel gets only sent messages that name it."""
    for channel, requests in account.arrived.items():
        wanted = {it.text for it in account.stored if it.state == "sent" and channel in it.deliveries}
        yield from (f"{channel} got {text}" for text in unexpected(wanted, (text for text, _id in requests)))


def at_least_once(account: Account, _: History) -> Iterator[str]:
    """A webhook or a mail arrives at least once, and always with one id, which has the message's."""
    for it in account.stored:
        for channel in {"hook", "mail"} & set(it.deliveries) if it.state == "sent" else ():
            ids = {found for text, found in account.arrived[channel] if text == it.text}
            if len(ids) != 1 or it.id not in min(ids) or it.deliveries[channel] != "delivered":
                yield f"{it.text} is {it.deliveries[channel]} on {channel}, and arrived with the ids {sorted(ids)}"


def at_most_once(account: Account, _: History) -> Iterator[str]:
    """WeChat gets a message once if its delivery says so, and at most once if that is `unknown`."""
    for it in account.stored:
        if it.state == "sent" and "wechat" in it.deliveries:
            count = sum(text == it.text for text, _id in account.arrived["wechat"])
            if (it.deliveries["wechat"], count) not in (("delivered", 1), ("unknown", 0), ("unknown", 1)):
                yield f"{it.text} is {it.deliveries['wechat']}, and WeChat got it {count} times"


def broadcasts_counted(history: History) -> Iterator[str]:
    """A broadcast has as many messages as its answer counts. After a change of leader, the count can be too low."""
    found = Counter(it.text for account in history.accounts.values() for it in account.stored)
    for text, (count, is_disturbed) in history.broadcasts.items():
        if found[text] < count or (found[text] > count and not is_disturbed):
            yield f"{text} has {found[text]} messages, and its answer counts {count}"


RULES: list[Callable[[Account, History], Iterator[str]]] = [
    acknowledged_once, answers_hold, inbox_once, stream_once, credits_add_up, only_sent_arrive, at_least_once, at_most_once]


def violations(history: History) -> list[str]:
    """All contradictions. Each begins with the name of its rule."""
    found = [f"{rule.__name__}: {user}: {it}" for user, account in history.accounts.items() for rule in RULES
             for it in rule(account, history)]
    return found + [f"{broadcasts_counted.__name__}: {it}" for it in broadcasts_counted(history)]
