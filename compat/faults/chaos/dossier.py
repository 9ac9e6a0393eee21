"""Everything that the histories know about the record of a contradiction, in the order in which it happened."""

from pathlib import Path

from faults.chaos import places
from faults.chaos.consistency import Fault

SECOND = 1_000_000
# Reads and acknowledgements of neighbours tell what is there instead.
NEAR = 2
LINES_MAX = 60
FAULTS = ("fault", "healed", "barred", "unbarred", "required")


def _concerns(kind: str, fields: list[str], fault: Fault) -> bool:
    """Whether an event is about this record or this offset."""
    record, offset = fault.record, fault.offset
    if kind in FAULTS:
        return True
    if kind in ("send", "ack", "unknown", "refused"):
        producer, place, number = map(int, fields[:3])
        count = int(fields[4 if kind == "ack" else 3])
        if place != fault.place:
            return False
        if record is not None and producer == record.producer and number <= record.number < number + count:
            return True
        return kind == "ack" and offset is not None and int(fields[3]) - NEAR <= offset < int(fields[3]) + count + NEAR
    if kind == "read":
        place, at, producer, number, count = map(int, fields[1:6])
        return place == fault.place and (
            (offset is not None and at <= offset < at + count)
            or (record is not None and producer == record.producer and number <= record.number < number + count))
    if kind in ("commit", "committed", "uncertain", "told"):
        return fault.kind in ("committed", "left out") and int(fields[1]) == fault.place and fields[0] in fault.text
    if kind == "assigned":
        return fault.kind in ("committed", "left out") and int(fields[2]) == fault.place and fields[0] in fault.text
    return False


def about(histories: Path, fault: Fault) -> list[str]:
    """Lines for people: seconds since the first fault, the file, and the event."""
    found, moments = [], []
    for path in sorted(histories.glob("*.history")):
        with open(path, encoding="utf-8") as lines:
            for line in lines:
                time, kind, rest = line.rstrip("\n").split(" ", 2)
                if _concerns(kind, rest.split(" "), fault):
                    found.append((int(time), kind, f"{path.stem:<10} {kind} {rest}"))
                    if kind not in FAULTS:
                        moments.append(int(time))
    start = min((time for time, kind, _ in found if kind == "fault"), default=0)
    if fault.at is not None:
        found = [event for event in found if fault.at - 3 * SECOND <= event[0] <= fault.at + SECOND or event[1] in FAULTS]
        moments = [fault.at]
    if moments:
        # Faults long before or after the record explain nothing.
        first, last = min(moments) - 20 * SECOND, max(moments) + 5 * SECOND
        found = [event for event in found if first <= event[0] <= last]
    name = f"{places.name(fault.place)} = place {fault.place}" if fault.place >= 0 else "not a place"
    told = [f"{fault.kind}: {fault.text}", f"{name}, offset {fault.offset}, record {fault.record}"]
    return told + [f"{(time - start) / SECOND:10.3f} s  {text}" for time, _, text in sorted(found)]
