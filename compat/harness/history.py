"""Compares the records that a broker has acknowledged with those that a log holds. No I/O.

Does not: decide which findings break a promise. A writer without idempotence may double a record, and a writer that
gives up may leave one unacknowledged.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Generic, NamedTuple, TypeVar

# What tells a record from all others, such as its value.
Id = TypeVar("Id", bound=Hashable)


class Findings(NamedTuple, Generic[Id]):
    """The records that break each rule."""

    lost: list[Id]
    doubled: list[Id]
    unacknowledged: list[Id]
    # Stored, but not at the offset of their acknowledgement.
    moved: list[Id]
    # Stored before a record that was acknowledged earlier, or after one that was acknowledged later.
    reordered: list[Id]


def compare(acknowledged: Sequence[tuple[Id, int | None]], stored: Sequence[tuple[Id, int | None]]) -> Findings[Id]:
    """Takes records with their offsets, in the order of the acknowledgements and of the log. `None` is an unknown offset."""
    copies = Counter(record for record, _ in stored)
    places = set(stored)
    promised = {record for record, _ in acknowledged}

    wanted_order = [record for record, _ in acknowledged if record in copies]
    found_order = [record for record in copies if record in promised]
    return Findings(
        lost=[record for record, _ in acknowledged if record not in copies],
        doubled=[record for record, count in copies.items() if count > 1],
        unacknowledged=[record for record in copies if record not in promised],
        moved=[record for record, offset in acknowledged if offset is not None and record in copies and (record, offset) not in places],
        reordered=[wanted for wanted, found in zip(wanted_order, found_order, strict=False) if wanted != found],
    )
