"""How long the places took no writes, from the records of the prober.

A pause is the longest time between two acknowledgements in one place, counted from the fault on; the pause of a fault is
that of the place that waited longest. So it includes a leader that answers once more before it goes.
"""

import statistics
from bisect import bisect_right
from collections import defaultdict

from faults.chaos.history import History
from faults.chaos.schedule import FIGURES

SECOND = 1_000_000
# After a heal, while the node takes back its share of the leaders.
RETURN = "return"


def _longest(acks: list[int], begin: int, end: int, until: int) -> int:
    """The longest time without an acknowledgement that begins between `begin` and `end`, counted up to `until`."""
    at = bisect_right(acks, begin)
    longest, last = 0, begin
    while last < end:
        following = min(acks[at], until) if at < len(acks) else last
        longest = max(longest, following - last)
        if following <= last:
            break
        last = following
        at += 1
    return longest


def pauses(history: History, is_probe: int) -> dict[str, list[float]]:
    """The pauses in seconds for each kind of fault; `is_probe` is the lowest number of a prober."""
    acks: dict[int, list[int]] = defaultdict(list)
    for (producer, place), times in history.acked_at.items():
        if producer >= is_probe:
            acks[place].extend(time for time in times if time)
    probes = [sorted(times) for times in acks.values()]
    found: dict[str, list[float]] = defaultdict(list)
    faults = [event for event in history.events if event.kind == "fault"]
    healed = {event.step: event.at for event in history.events if event.kind == "healed"}
    for fault, following in zip(faults, [*(event.at for event in faults[1:]), None]):
        if fault.step not in healed or fault.what not in FIGURES:
            continue
        back = healed[fault.step]
        # A place may take writes again only because of the heal.
        until = following or back + 60 * SECOND
        found[FIGURES[fault.what]].append(max(_longest(times, fault.at, back, until) for times in probes) / SECOND)
        if following is not None:
            found[RETURN].append(max(_longest(times, back, until, until) for times in probes) / SECOND)
    return dict(found)


def figures(seconds: list[float]) -> dict[str, float | int]:
    """Number, median, 99th percentile and maximum, in milliseconds."""
    ordered = sorted(seconds)
    # The smallest value that 99 % do not exceed.
    p99 = ordered[max(-(-len(ordered) * 99 // 100) - 1, 0)]
    return {"count": len(ordered), "median_ms": round(statistics.median(ordered) * 1000), "p99_ms": round(p99 * 1000),
            "max_ms": round(ordered[-1] * 1000)}
