"""Measures what users, waiting messages, a burst and open streams cost on one node. Writes docs/benchmarks/notify.md."""

import argparse
import asyncio
import json
import resource
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.notify import crowd
from clients.notify.api import Client, Json, now_ms, sleep_until
from harness import brokers, install, publishing
from harness.lab import Lab, expect, until
from harness.publishing import Table

WORK = install.RUNS / "notify-size"
USERS, MESSAGES_EACH, ITEMS, BURST, STREAMS = 1_000_000, 10, 20, 100_000, 10_000
# The inboxes that are read before the clock of a burst stops.
PROBES = 64
STATE_BYTES_MAX = 16 << 30
SECONDS_MAX = 600
TEMPLATE = {"title": "Your course begins", "kind": "long_term", "category": "education",
            "fields": [{"name": "thing1", "label": "Course"}, {"name": "time2", "label": "Begins at"}]}
COURSE = "Linear algebra"


def report(text: str) -> None:
    """Shows progress apart from the figures."""
    print(text, file=sys.stderr, flush=True)


def user_id(number: int) -> str:
    """An id of 12 bytes."""
    return f"user-{number:07}"


class School:
    """The application `school` with its template, on a new node whose partitions are loaded."""

    def __init__(self, cleanup: ExitStack) -> None:
        cleanup.callback(shutil.rmtree, WORK, ignore_errors=True)
        self.lab = Lab(WORK, 1, cleanup, [])
        self.broker, (self.port,) = self.lab.brokers, self.lab.ports["http"]
        self.broker.ready_seconds_max = self.broker.stop_seconds_max = SECONDS_MAX
        self.lab.start({"notify.max.state.bytes": str(STATE_BYTES_MAX)})
        cleanup.callback(lambda: expect("errors in the log", self.broker.complaints(), []))
        self.app = Client([self.port], "/apps/school", patience_seconds=SECONDS_MAX)
        self.app("PUT templates/reminder", TEMPLATE)
        self.app.pages("users")

    def subscribe(self, users: int, items: int = 1) -> None:
        """Imports a consent for each user."""
        asyncio.run(crowd.pipeline(self.port, (
            crowd.post(self.port, f"/apps/school/users/{user_id(it)}/consents",
                       {"accept": ["reminder"], "item": f"course-{it % items}"})
            for it in range(users))))
        expect("the users", self.summary()["users"], users)

    def broadcast(self, item: int = 0, turn: int = 0, **options: int) -> int:
        """Returns the number of recipients."""
        body = {"template": "reminder", "item": f"course-{item}", "page": f"/courses/{item}",
                "data": {"thing1": COURSE, "time2": f"2027-01-{turn + 1:02} 15:00"}} | options
        answer = self.app("POST broadcasts", body, f"lesson-{item}-{turn}")
        return int(answer["sent"] + answer["repeated"])

    def restart(self) -> float:
        """Stops and starts the node. Returns the seconds from the start until it counts all users and messages again."""
        def counts() -> list[int]:
            found = self.summary()
            return [found["users"], found["waiting"]]

        before = counts()
        self.broker.stop()
        began = time.monotonic()
        self.broker.start()
        until("all users and messages", lambda: counts() == before, SECONDS_MAX)
        return time.monotonic() - began

    def summary(self) -> Json:
        """The counts of the application."""
        found: Json = self.app("GET /apps")["items"][0]
        return found

    def memory(self) -> int:
        """The anonymous resident bytes, after a pause for work in the background."""
        time.sleep(2)
        return publishing.anonymous_bytes(self.broker.process.pid)

    def sizes(self) -> list[int]:
        """The bytes in memory, by the metric, in the logs and in the whole folder."""
        return [self.memory(), self.lab.metric("walser_notify_state_bytes"),
                self.lab.walser("cluster", "status")["nodes"][0]["bytes_used"],
                sum(it.stat().st_blocks * 512 for it in self.broker.data.rglob("*"))]


def state(scale: float, _repeats: int) -> list[Table]:
    """The cost of users and waiting messages, and the time of a restart."""
    def row(title: str, after: list[int], before: list[int], divisor: int) -> list[str]:
        return [title, *(f"{(now - then) / divisor:,.0f}" for now, then in zip(after, before, strict=True))]

    users = round(USERS * scale)
    messages = users * MESSAGES_EACH
    with ExitStack() as cleanup:
        school = School(cleanup)
        empty, began = school.sizes(), time.monotonic()
        school.subscribe(users, ITEMS)
        consent_seconds = time.monotonic() - began
        report(f"{users:,} users after {consent_seconds:.1f} s")
        with_users, began = school.sizes(), time.monotonic()
        sent = sum(school.broadcast(item, turn, delay_ms=(turn + 1) * 86_400_000)
                   for turn in range(MESSAGES_EACH) for item in range(ITEMS))
        message_seconds = time.monotonic() - began
        report(f"{sent:,} messages after {message_seconds:.1f} s")
        expect("the recipients and the waiting messages", [sent, school.summary()["waiting"]], [messages] * 2)
        full = school.sizes()
        restart_seconds = school.restart()
        expect("the messages of the last user", len(school.app(f"GET users/{user_id(users - 1)}")["messages"]), MESSAGES_EACH)
        rows = [["what", "memory", "walser_notify_state_bytes", "logs", "folder"],
                row("bytes for each user", with_users, empty, users),
                row("bytes for each message", full, with_users, messages), row("MiB in all", full, empty, 1 << 20),
                row("MiB in all, after the restart", school.sizes(), empty, 1 << 20)]
    return [rows, [["step", "seconds"], [f"importing {users:,} consents", f"{consent_seconds:.0f}"],
                   [f"making {messages:,} messages", f"{message_seconds:.0f}"], ["restarting", f"{restart_seconds:.1f}"]]]


def one_burst(school: School, count: int, turn: int) -> float:
    """The seconds from the due time until a client has seen that all messages are in their inboxes."""
    probes = [school.app.with_token(school.app("POST tokens", {"user": user_id((count - 1) * it // (PROBES - 1))})["token"])
              for it in range(PROBES)]
    due = now_ms() + 2000 + count // 20
    expect("the recipients and the waiting messages", [school.broadcast(turn=turn, at=due), school.summary()["waiting"]], [count] * 2)
    expect("whether the broadcast ended before the due time", now_ms() < due, True)
    sleep_until(due)
    while school.summary()["waiting"]:
        expect("whether the burst takes too long", now_ms() - due > SECONDS_MAX * 1000, False)
        time.sleep(0.02)
    expect("the unread counts of the inboxes", {it("GET /me/inbox?limit=1")["unread"] for it in probes}, {turn + 1})
    seconds = (now_ms() - due) / 1000
    expect("the users with the notice", sum(it["unread"] == turn + 1 for it in school.app.pages("users?limit=500")), count)
    report(f"a burst of {count:,} in {seconds:.2f} s")
    return seconds


def burst(scale: float, repeats: int) -> list[Table]:
    """The time of a burst."""
    count = round(BURST * scale)
    with ExitStack() as cleanup:
        school = School(cleanup)
        school.subscribe(count)
        seconds = [one_burst(school, count, it) for it in range(repeats)]
    return [[["step", "seconds"], [f"delivering {count:,} messages that fall due together", publishing.spread(seconds, 2)]]]


async def hold_streams(school: School, count: int) -> list[float]:
    """The bytes for each stream, and the median, the 99th percentile and the maximum of the delays in milliseconds."""
    requests = (crowd.post(school.port, "/apps/school/tokens", {"user": user_id(it)}) for it in range(count))
    tokens = [json.loads(it)["token"] for it in await crowd.pipeline(school.port, requests, keeps_bodies=True)]
    # Otherwise the streams would reuse the memory that the connections of the import have freed.
    school.restart()
    before = await asyncio.to_thread(school.memory)
    listeners = await asyncio.wait_for(crowd.listen(school.port, tokens, COURSE), SECONDS_MAX)
    grown = await asyncio.to_thread(school.memory) - before
    expect("the open streams", school.lab.metric("walser_notify_streams"), count)
    arrivals, began = asyncio.gather(*(it.arrival for it in listeners)), time.monotonic()
    expect("the recipients", await asyncio.to_thread(school.broadcast), count)
    delays = sorted((it - began) * 1000 for it in await asyncio.wait_for(arrivals, SECONDS_MAX))
    for listener in listeners:
        listener.transport.abort()
    report(f"{count:,} streams have the notice after {delays[-1]:.0f} ms")
    return [grown / count, statistics.median(delays), delays[count * 99 // 100], delays[-1]]


def streams(scale: float, repeats: int) -> list[Table]:
    """The cost of open streams, and the delay of a notice."""
    count, samples = round(STREAMS * scale), []
    for _ in range(repeats):
        with ExitStack() as cleanup:
            school = School(cleanup)
            school.subscribe(count)
            samples.append(asyncio.run(hold_streams(school, count)))
    return [[["open streams", "bytes for each", "median delay in ms", "p99 in ms", "until the last one, in ms"],
             [f"{count:,}", *(publishing.spread(it) for it in zip(*samples, strict=True))]]]


MEASUREMENTS: dict[str, Callable[[float, int], list[Table]]] = {"state": state, "burst": burst, "streams": streams}


def main() -> None:
    """Publishes a complete run, and prints any other."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of users, messages and streams")
    parser.add_argument("--repeats", type=int, default=publishing.REPEATS, help="of the burst and of the streams")
    parser.add_argument("--only", choices=MEASUREMENTS, nargs="+", default=list(MEASUREMENTS))
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    # The client and the node, which inherits the limit, each need a file descriptor for every stream.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with install.alone("notify-size"):
        is_complete = options.scale == 1 and options.only == list(MEASUREMENTS)
        broken = publishing.obstacles(brokers.Broker.binary, options.repeats, is_warm=True) if is_complete else ["it is partial or scaled"]
        tables = [table for name in options.only for table in MEASUREMENTS[name](options.scale, options.repeats)]
    publishing.publish("notify", tables, publishing.circumstances(), broken)


if __name__ == "__main__":
    main()
