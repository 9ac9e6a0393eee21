"""NATS clients that move money between durable actors, and publish a stored event about each transfer.

It prints `ready`, and works until its input ends. Then it prints its history, which `chaos/bank.py` describes and judges.
Each client makes its own new connections, so that every node keeps a worker and a subscriber.
"""

import argparse
import asyncio
import itertools
import json
import logging
import os
import random
import ssl
import sys
import time
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import Error

from faults.chaos import bank, tls

TELLERS = 6
PAUSE_SECONDS = 0.2
# A worker dies or hangs once in so many calls.
CALLS_PER_MISHAP = 50
# A hang holds up all actors of its worker, so it is the rarest.
MISHAPS = ("dies", "dies-after-answer") * 2 + ("hangs",)
# Below the service's timeout, so that a repetition also meets its first attempt in the mailbox.
ANSWER_SECONDS = bank.TIMEOUT_SECONDS * 0.75
# An answered leg is repeated for at most so long. The broker remembers its id for ten minutes.
REPEAT_SECONDS_MAX = 60
PATIENCE_SECONDS = float(os.environ.get("PATIENCE_SECONDS", "40"))
FAILURES = (OSError, Error)
history: list[str] = []


def note(*words: object) -> None:
    """Adds a line to the history."""
    history.append(" ".join(map(str, words)))


async def on_error(error: Exception) -> None:
    """Lost connections are expected. Refusals and failures of our callbacks are not."""
    if not isinstance(error, FAILURES) or "violation" in str(error).lower():
        note("problem", f"a client got {error!r}")


class Link:
    """A connection to one of some nodes, which is made again when it is lost."""

    def __init__(self, addresses: list[str], context: ssl.SSLContext | None) -> None:
        self.addresses, self.context = addresses, context
        self.nats = Client()

    async def connected(self) -> Client:
        """Waits for a connection."""
        while not self.nats.is_connected:
            self.nats = Client()
            try:
                # Pings end the connection to a frozen node.
                await self.nats.connect(random.choice(self.addresses), tls=self.context, allow_reconnect=False, ping_interval=1,
                                        max_outstanding_pings=3, max_reconnect_attempts=1, reconnect_time_wait=0, error_cb=on_error)
            except FAILURES:
                await asyncio.sleep(PAUSE_SECONDS)
        return self.nats

    async def listen(self, subject: str, queue: str, handle: Callable[[Client, Msg], Awaitable[None]]) -> None:
        """Keeps a subscription for ever."""
        while True:
            nats = await self.connected()

            async def callback(message: Msg, nats: Client = nats) -> None:
                await handle(nats, message)

            with suppress(*FAILURES):
                await nats.subscribe(subject, queue, callback)
            while nats.is_connected:
                await asyncio.sleep(PAUSE_SECONDS)

    async def ask(self, subject: str, payload: str, call_id: str) -> str:
        """Repeats a request with its id until it has an answer."""
        began = time.monotonic()
        while True:
            headers = {"Nats-Msg-Id": call_id} | random.choice([{}, {"Walser-Errors": "typed"}])
            with suppress(*FAILURES):
                reply = await (await self.connected()).request(subject, payload.encode(), ANSWER_SECONDS, headers=headers)
                code = (reply.headers or {}).get("Nats-Service-Error-Code")
                if code is None and not reply.data.startswith(b'{"error"'):
                    if time.monotonic() > began + 1:
                        note("waited", round(time.monotonic() - began))
                    return str(reply.data.decode())
                if code not in (None, "503", "504"):
                    note("problem", f"a call of {subject} got {reply.headers}")
            await asyncio.sleep(PAUSE_SECONDS)


async def serve(nats: Client, call: Msg) -> None:
    """An account. Its state and its reply are the number of its legs and its balance. The amount 0 only reads them."""
    turn, balance = map(int, b64decode(call.headers.get("Walser-State", "")).split() or (0, bank.OPENING_BALANCE))
    amount = int(call.data)
    state = b"%d %d" % (turn + bool(amount), balance + amount)
    mishap = random.choice(MISHAPS) if random.randrange(CALLS_PER_MISHAP) == 0 else ""
    if mishap:
        note("worker", mishap)
    if mishap == "hangs":
        # The late answer has an old state. The broker must drop it.
        await asyncio.sleep(bank.TIMEOUT_SECONDS * random.uniform(0.9, 2))
    if mishap != "dies":
        await nats.publish(call.reply, state, headers={"Walser-Set-State": b64encode(state).decode()})
    if mishap.startswith("dies"):
        # Closing cancels this callback.
        await asyncio.shield(nats.close())


async def watch(_: Client, event: Msg) -> None:
    """Notes where a subscriber was told that an event is."""
    note("seen", event.data.decode(), event.headers["Walser-Partition"], event.headers["Walser-Offset"])


async def tell(name: str, link: Link, is_ending: asyncio.Event, started: asyncio.Event, doubles_leg: bool) -> None:
    """Makes transfers. The last one begins after the faults have ended."""
    answered: deque[tuple[float, str, str, str]] = deque(maxlen=100)
    for number in itertools.count():
        is_last, transfer, amount = is_ending.is_set(), f"{name}-{number}", random.randint(1, 99)
        for account, change in zip(random.sample(bank.ACCOUNTS, 2), (-amount, amount), strict=True):
            call = f"account.{account}", str(change), f"{transfer}{change:+}"
            note("leg", call[2], account, change, await link.ask(*call))
            answered.append((time.monotonic(), *call))
        if doubles_leg and number == 0:
            await link.ask(*call[:2], "another-id")
        stored = json.loads(await link.ask(f"{bank.TOPIC}.{name}", transfer, transfer))
        note("confirmed", transfer, stored["partition"], stored["offset"])
        started.set()
        # An old id has to survive changes of the leader too.
        then, subject, payload, leg = random.choice(answered)
        if time.monotonic() < then + REPEAT_SECONDS_MAX:
            note("repeated", leg, await link.ask(subject, payload, leg))
        if is_last:
            return
        await asyncio.sleep(PAUSE_SECONDS)


async def run(addresses: list[str], context: ssl.SSLContext | None, doubles_leg: bool) -> None:
    """Runs all clients, and reads the balances at the end."""
    listeners = [asyncio.create_task(Link([address], context).listen(*what)) for address in addresses
                 for what in (("account.*", "bank", serve), (f"{bank.TOPIC}.*", "", watch))]
    is_ending, started = asyncio.Event(), asyncio.Event()
    tellers = asyncio.gather(*(tell(f"teller{it}", Link(addresses, context), is_ending, started, doubles_leg and it == 0)
                               for it in range(TELLERS)))
    await asyncio.wait_for(started.wait(), PATIENCE_SECONDS)
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    is_ending.set()
    try:
        async with asyncio.timeout(PATIENCE_SECONDS):
            await tellers
            auditor = Link(addresses, context)
            for account in bank.ACCOUNTS:
                note("final", account, await auditor.ask(f"account.{account}", "0", "audit"))
    except TimeoutError:
        note("problem", f"a call has no answer {PATIENCE_SECONDS:.0f} s after the last fault")
    for listener in listeners:
        if listener.done():
            note("problem", f"a subscriber has ended with {listener.exception()!r}")
    print(*history, sep="\n", flush=True)
    # Connections to nodes that have left would delay an orderly end.
    os._exit(0)


def main() -> None:
    """Reads the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("addresses", nargs="+", metavar="HOST:PORT")
    parser.add_argument("--certificates", type=Path, help="the directory of a run with TLS")
    parser.add_argument("--double-leg", action="store_true", help="repeat one leg with another id, as a planted fault")
    options = parser.parse_args()
    # It warns whenever a TLS connection of nats-py ends.
    logging.getLogger("asyncio").setLevel(logging.ERROR)
    context = tls.context(tls.Certificates(options.certificates)) if options.certificates else None
    asyncio.run(run(options.addresses, context, options.double_leg))


if __name__ == "__main__":
    main()
