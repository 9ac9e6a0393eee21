"""The checker of histories: finds lost, doubled, reordered and never-sent records, and proves rules with planted faults. No I/O.

Does not: decide which findings break a promise. A writer without idempotence may double a record, and a writer that
gives up may leave one unacknowledged.
"""

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple


class Findings[Id: Hashable](NamedTuple):
    """The records that break each rule. An `Id` tells a record from all others, such as its value."""

    lost: list[Id]
    doubled: list[Id]
    unacknowledged: list[Id]
    # Stored, but not at the offset of their acknowledgement.
    moved: list[Id]
    # Stored before a record that was acknowledged earlier, or after one that was acknowledged later.
    reordered: list[Id]


def lost[Id: Hashable](owed: Iterable[Id], found: Iterable[Id]) -> list[Id]:
    """The owed records that were not found."""
    present = set(found)
    return [record for record in owed if record not in present]


def doubled[Id: Hashable](found: Iterable[Id]) -> list[Id]:
    """The records that were found more than once."""
    return [record for record, count in Counter(found).items() if count > 1]


def unexpected[Id: Hashable](allowed: Iterable[Id], found: Iterable[Id]) -> list[Id]:
    """The found records that are not allowed, such as those that nobody sent. Lists each once."""
    return lost(dict.fromkeys(found), allowed)


def reordered[Id: Hashable](ordered: Sequence[Id], found: Sequence[Id]) -> list[Id]:
    """The records whose first copy is out of place. Ignores those that only one side has."""
    common = set(ordered) & set(found)
    wanted_order = [record for record in ordered if record in common]
    found_order = [record for record in dict.fromkeys(found) if record in common]
    return [wanted for wanted, actual in zip(wanted_order, found_order, strict=False) if wanted != actual]


def compare[Id: Hashable](acknowledged: Sequence[tuple[Id, Hashable]], stored: Sequence[tuple[Id, Hashable]]) -> Findings[Id]:
    """Takes records with their offsets, in the order of the acknowledgements and of the log. `None` is an unknown offset."""
    promised = [record for record, _ in acknowledged]
    found = [record for record, _ in stored]
    present = set(found)
    places = set(stored)
    return Findings(
        lost=lost(promised, found),
        doubled=doubled(found),
        unacknowledged=unexpected(promised, found),
        moved=[record for record, offset in acknowledged if offset is not None and record in present and (record, offset) not in places],
        reordered=reordered(promised, found),
    )


def plant(healthy: str, old: str, new: str) -> str:
    """Replaces a text that occurs exactly once in a healthy history."""
    if healthy.count(old) != 1:
        raise AssertionError(f"{old!r} occurs {healthy.count(old)} times in the healthy history")
    return healthy.replace(old, new)


class Trial(NamedTuple):
    """The rule that a planted fault breaks, and the rules that have objected to it."""

    broken: str
    objections: Collection[str]


def prove_rules(false_alarms: Collection[str], trials: Mapping[str, Trial]) -> int:
    """Fails if a rule has objected to a healthy history, or has missed its planted fault. Returns the number of faults."""
    if false_alarms:
        raise AssertionError(f"the rules see faults in a healthy history: {false_alarms}")
    for fault, trial in trials.items():
        if trial.broken not in trial.objections:
            raise AssertionError(f"the rule `{trial.broken}` has missed a planted fault: {fault}. Objections: {trial.objections or 'none'}")
    return len(trials)
