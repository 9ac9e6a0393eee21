"""The prober: one small record after the other in every place, so that the history shows when a place took none.

Speaks the protocol itself, never retries a record, and looks for a new leader on all nodes, as soon as an answer is late.
So the times in its history are the broker's and not a client's. It also asks for the groups' committed offsets.
"""

import asyncio
import os
import ssl
import struct
import time

from faults.chaos import messages, payload, places, tls
from faults.chaos.clients.worker import Worker
from faults.crash import wire

# Between two records in one place while all is well.
PAUSE_SECONDS = 0.025
# An answer that takes longer makes it look for another leader; after the second time it gives up on the answer.
LATE_SECONDS, ANSWER_SECONDS_MAX = 0.1, 1.0
SEARCH_SECONDS, CALM_SECONDS = 0.03, 0.5
CONNECT_SECONDS_MAX = 0.3
COMMITTED_SECONDS = 0.5
# What a broker is asked to wait for its replicas.
REPLICAS_MS_MAX = 10_000


class Lost(Exception):
    """The connection failed, or no answer came in time."""


class Connection:
    """One connection with one request at a time."""

    def __init__(self, node: str, context: ssl.SSLContext | None) -> None:
        self.node, self._context = node, context
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._correlation = 0

    async def ask(self, api: int, version: int, body: bytes, seconds: float) -> bytes:
        """Sends a request; returns the answer without its header. After `Lost`, the next call connects again."""
        try:
            if self._streams is None:
                host, port = self.node.rsplit(":", 1)
                opening = asyncio.open_connection(host, int(port), ssl=self._context)
                self._streams = await asyncio.wait_for(opening, CONNECT_SECONDS_MAX)
            reader, writer = self._streams
            self._correlation += 1
            writer.write(messages.request(api, version, self._correlation, body))
            async with asyncio.timeout(seconds):
                (size,) = struct.unpack(">i", await reader.readexactly(4))
                reply = await reader.readexactly(size)
            return reply[4:]
        except (TimeoutError, OSError, EOFError) as error:
            self.close()
            raise Lost(f"{type(error).__name__} {error}") from error

    def close(self) -> None:
        """Closes it."""
        if self._streams is not None:
            # An orderly end of TLS would wait for a node that may be frozen.
            self._streams[1].transport.abort()
            self._streams = None


class Map:
    """Who leads each place: the newest leader that any node knows."""

    def __init__(self, nodes: list[str], context: ssl.SSLContext | None) -> None:
        self.connections = [Connection(node, context) for node in nodes]
        self.addresses: dict[int, str] = {}
        # place -> epoch, leader
        self.leaders: dict[int, tuple[int, int]] = {}
        # Places without an answer; while there are any, all nodes are asked more often.
        self.in_trouble: set[int] = set()

    async def keep(self, connection: Connection, worker: Worker) -> None:
        """Asks one node for as long as the run lasts."""
        while not worker.stopping.is_set():
            try:
                self.learn(messages.metadata(await connection.ask(*messages.ask_metadata(), 0.5)))
            except Lost:
                pass
            await asyncio.sleep(SEARCH_SECONDS if self.in_trouble else CALM_SECONDS)

    def learn(self, seen: messages.Metadata) -> None:
        """Takes over what is newer."""
        self.addresses.update(seen.nodes)
        for partition in seen.partitions:
            place = places.NUMBERS.get((partition.topic, partition.number))
            if place is not None and partition.leader >= 0:
                self.leaders[place] = max(self.leaders.get(place, (-1, -1)), (partition.epoch, partition.leader))


class Prober:
    """All tasks."""

    def __init__(self) -> None:
        self.worker = Worker("probe")
        self.context = tls.context(self.worker.certificates) if self.worker.certificates else None
        self.map = Map(self.worker.bootstrap.split(","), self.context)
        self.name = self.worker.producer(False)
        self.accepted = 0

    async def run(self) -> None:
        """Probes until the driver says stop, and asks for committed offsets until the end."""
        asking = [asyncio.create_task(self._ask_committed(group)) for group in places.GROUPS.values()]
        tasks = [asyncio.create_task(self.map.keep(connection, self.worker)) for connection in self.map.connections]
        tasks += [asyncio.create_task(self._probe(place)) for place in range(len(places.PLACES))]
        while not all(task.done() for task in tasks):
            done, _ = await asyncio.wait(tasks, timeout=1)
            for task in done:
                task.result()
            self.worker.say("sent", self.accepted)
            self.worker.history.flush()
        self.worker.say("stopped")
        self.worker.say("read")
        await asyncio.gather(*asking)
        self.worker.history.flush()

    async def _probe(self, place: int) -> None:
        number, connection = 0, None
        while not self.worker.stopping.is_set():
            epoch, leader = self.map.leaders.get(place, (-1, -1))
            if leader not in self.map.addresses:
                self.map.in_trouble.add(place)
                await asyncio.sleep(0.01)
                continue
            if connection is None or connection.node != self.map.addresses[leader]:
                connection = Connection(self.map.addresses[leader], self.context)
            record = payload.Id(self.name, place, number)
            number += 1
            if await self._try(connection, record, epoch):
                self.map.in_trouble.discard(place)
                await asyncio.sleep(PAUSE_SECONDS)
            else:
                connection.close()
                # A cancelled request may still be reading from this one.
                connection = None
                self.map.in_trouble.add(place)
                await asyncio.sleep(0.01)
        self.map.in_trouble.discard(place)

    async def _try(self, connection: Connection, record: payload.Id, epoch: int) -> bool:
        """Sends one record; gives up when there is a newer leader."""
        batch = wire.batch([payload.value(record, 0)], int(time.time() * 1000))
        self.worker.history.note("send", *record, 1)
        asking = asyncio.create_task(connection.ask(*messages.ask_produce(record.place, batch, REPLICAS_MS_MAX),
                                                    ANSWER_SECONDS_MAX))
        while not asking.done():
            await asyncio.wait([asking], timeout=LATE_SECONDS if record.place not in self.map.in_trouble else SEARCH_SECONDS)
            if not asking.done():
                self.map.in_trouble.add(record.place)
                if self.map.leaders.get(record.place, (-1, -1))[0] > epoch:
                    asking.add_done_callback(lambda task: task.cancelled() or task.exception())
                    asking.cancel()
                    connection.close()
                    self.worker.history.text("unknown", *record, 1, "there is a new leader")
                    return False
        try:
            code, offset = messages.produced(asking.result())
        except Lost as error:
            self.worker.history.text("unknown", *record, 1, f"{connection.node}: {error}")
            return False
        if code != messages.NONE:
            # Only this error says that nothing was appended.
            kind = "refused" if code == messages.NOT_ENOUGH_REPLICAS else "unknown"
            self.worker.history.text(kind, *record, 1, f"{connection.node}: error {code}")
            return False
        self.worker.history.note("ack", *record, offset, 1)
        self.accepted += 1
        return True

    async def _ask_committed(self, group: str) -> None:
        """Asks as a client does: any node for the coordinator, and that one for the offsets."""
        turn = 0
        while not self.worker.finishing.is_set():
            await asyncio.sleep(COMMITTED_SECONDS)
            turn += 1
            nodes = self.map.connections
            connection = Connection(nodes[turn % len(nodes)].node, self.context)
            asked = self.worker.history.note("client", f"asks for {group}")
            try:
                code, node = messages.coordinator(await connection.ask(*messages.ask_coordinator(group), 1))
                if code == messages.NONE and node in self.map.addresses:
                    connection.close()
                    connection = Connection(self.map.addresses[node], self.context)
                    code, offsets = messages.committed(await connection.ask(*messages.ask_committed(group), 1))
                    for place, offset in offsets.items():
                        self.worker.history.note("told", group, place, offset, asked, node)
            except Lost:
                pass
            connection.close()


if __name__ == "__main__":
    asyncio.run(Prober().run())
    os._exit(0)
