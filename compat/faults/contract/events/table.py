"""All events."""

from faults.contract.events import (
         backlogs,
         bucket,
         clocks,
         damage,
         files,
         machines,
         mirrors,
         neighbours,
         operators,
         rights,
         slowness,
         topics,
         workers,
)

KINDS = {"machines": machines.EVENTS + slowness.EVENTS,
         "operators": operators.EVENTS + backlogs.EVENTS, "clocks": clocks.EVENTS, "files": files.EVENTS + damage.EVENTS,
         "topics": topics.EVENTS, "rights": rights.EVENTS, "neighbours": neighbours.EVENTS + workers.EVENTS,
         "bucket": bucket.EVENTS, "mirrors": mirrors.EVENTS}
EVENTS = {event.name: event for events in KINDS.values() for event in events}
# What CI runs, on one cluster.
QUICK = ("kill", "clock-slow", "backlog")
