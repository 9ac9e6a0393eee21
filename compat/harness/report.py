"""Turns checks into cells, and cells into the results of the Kafka clients.

Owns: the rule for a green cell. It needs at least one check, no failed check, and a flow that ran to its end. A cell
that the client lacks (`flows.table`) is n/a and has a reason. Everything else is red or not run.
"""

import json

from clients.kafka.flows import table
from harness import install, results

DETAIL_MAX = 300
GREEN, RED, LACKING, NOT_RUN = "green", "red", "n/a", "not run"


def plain(detail):
    """A detail as one short line without paths of this machine."""
    line = " ".join(detail.replace(str(install.ROOT), ".").split()).replace("|", "\\|")
    return line if len(line) <= DETAIL_MAX else line[:DETAIL_MAX] + " ..."


def plain_name(client):
    """A client's name without a version; the page shows the version beside it."""
    name, _, last = client.rpartition("-")
    return name if name and last[:1].isdigit() else client


class Results:
    """Everything the workers reported."""

    def __init__(self, clients, flows):
        self.clients = clients
        self.flows = flows
        self.versions = {client: "" for client in clients}
        self.checks = {(client, row): 0 for client in clients for row in table.ROWS}
        self.failures = {(client, row): [] for client in clients for row in table.ROWS}
        self.ended = set()
        self.broke = {}
        self.seconds = {}
        self.tools = {}
        # Calls and flows that were made again after a failover.
        self.again = {"call": [], "flow": []}

    def take(self, client, event):
        """Adds one line of a worker."""
        kind = event["event"]
        if kind == "version":
            self.versions[client] = event["version"]
        elif kind == "check":
            self.checks[client, event["row"]] += 1
            if not event["ok"]:
                self.failures[client, event["row"]].append(plain(event["detail"]))
        elif kind == "broke":
            self.broke[client, event["flow"]] = plain(event["detail"])
        elif kind == "flow":
            key = client, event["flow"]
            self.seconds[key] = round(self.seconds.get(key, 0) + event["seconds"], 2)
            if event["ended"]:
                self.ended.add(key)
        elif kind == "again":
            self.again[event["kind"]].append((client, event["name"], plain(event["detail"])))
        elif kind == "done":
            self.tools.update(event["tools"])

    def cell(self, client, row):
        """(state, detail or reason)."""
        flow = table.FLOW_OF[row]
        reason = table.lacks(client, row)
        if reason is not None:
            if self.checks[client, row]:
                return RED, "listed as lacking, but it reported a check"
            return LACKING, reason
        if client not in self.clients or flow not in self.flows:
            return NOT_RUN, ""
        failures = self.failures[client, row]
        if failures:
            more = f" (and {len(failures) - 1} more)" if len(failures) > 1 else ""
            return RED, failures[0] + more
        if (client, flow) in self.broke:
            return RED, self.broke[client, flow]
        if (client, flow) not in self.ended:
            return RED, "the flow did not end"
        if not self.checks[client, row]:
            if row == "interop" and len(self.clients) == 1:
                return NOT_RUN, ""
            return RED, "no check was made"
        return GREEN, ""

    def red(self):
        """All red cells and unused tools: (client, row, detail)."""
        found = []
        for client in self.clients:
            for row in table.ROWS:
                state, detail = self.cell(client, row)
                if state == RED:
                    found.append((client, row, detail))
        if "kafka-tools" in self.clients and set(self.flows) == set(table.FLOWS):
            found += [("kafka-tools", tool, "this tool did not run") for tool in table.TOOL_ROWS
                      if not self.tools.get(tool)]
        return found

    def complete(self):
        """Whether every client went through every flow."""
        return set(self.clients) == set(table.CLIENTS) and set(self.flows) == set(table.FLOWS)

    def as_json(self):
        """All results as JSON."""
        cells = {
            client: {row: dict(zip(("state", "detail"), self.cell(client, row)), checks=self.checks[client, row])
                     for row in table.ROWS}
            for client in self.clients
        }
        seconds = {client: {flow: self.seconds.get((client, flow)) for flow in self.flows} for client in self.clients}
        return json.dumps({"versions": self.versions, "cells": cells, "seconds": seconds, "tools": self.tools,
                           "again": self.again}, indent=2)

    def publish(self):
        """Saves a complete run in `docs/results/kafka.json` and renders the page; returns whether either has changed."""
        def row(client, name):
            state, note = self.cell(client, name)
            if state == GREEN:
                note = table.left_out(client, name) or ""
            result = {GREEN: results.PASSED, RED: results.FAILED, LACKING: results.LACKING}[state]
            return results.Row(f"{plain_name(client)} {self.versions[client]}", table.ROWS[name], result,
                               group=table.FLOW_OF[name], name=name, note=note)

        tools = [{"tool": tool, "used_in": names} for tool, names in table.TOOL_ROWS.items()]
        return results.publish("kafka", [row(client, name) for client in table.CLIENTS for name in table.ROWS], tools=tools)
