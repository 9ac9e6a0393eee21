"""All events. Those about rights and neighbours are still missing."""

from contract.events import clocks, files, machines, operators, topics

KINDS = {"machines": machines.EVENTS, "operators": operators.EVENTS, "clocks": clocks.EVENTS, "files": files.EVENTS,
         "topics": topics.EVENTS}
EVENTS = {event.name: event for events in KINDS.values() for event in events}
# What CI runs, on one cluster.
QUICK = ("kill", "clock-slow")
