"""What an operator sees of streams and their consumers."""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.request import urlopen

from nats.js.api import AckPolicy

from clients.jetstream.scene import Scene, error_code, fetch
from harness.lab import PATIENCE_SECONDS, SPREAD_SECONDS, expect, until


async def expect_soon(what: str, probe: Callable[[], object], wanted: object) -> None:
    """Waits for a value, because a node uses its count of the backlogs again for a while."""
    with suppress(RuntimeError):
        await asyncio.to_thread(until, what, lambda: probe() == wanted, PATIENCE_SECONDS / 2)
    expect(what, probe(), wanted)


async def operator(scene: Scene) -> None:
    """The backlog, a trace, the metrics and the previews of a deletion agree with what a client has done."""
    lab, name = scene.lab, scene.name

    def backlogs() -> dict[str, tuple[int, int, int]]:
        rows = lab.walser("backlog", "--kind=jetstream")["items"]
        return {row["reader"]: (row["waiting"], row["in_flight"], row["consumers"]) for row in rows}

    def trace(token: str, consumer: str) -> Any:
        events = lab.walser("message", "trace", f"{name}.{token}", f"--topic={name}")
        return next(event for event in events if event["reader"] == consumer)

    began_ms = time.time() * 1000 - 1000
    await scene.add_stream()
    await scene.publish("abcd")
    await scene.js.add_consumer(name, durable_name="worker", ack_policy=AckPolicy.EXPLICIT, ack_wait=600, max_deliver=1)
    await scene.js.add_consumer(name, durable_name="audit", ack_policy=AckPolicy.EXPLICIT, filter_subject=f"{name}.d")
    await scene.js.subscribe(f"{name}.a", durable="pushed", manual_ack=True)
    acknowledged, rejected, _ = await fetch(await scene.js.pull_subscribe_bind("worker", name), 3)
    await rejected.nak()
    await acknowledged.ack_sync(PATIENCE_SECONDS)

    await expect_soon("the backlogs", backlogs, {"worker": (1, 1, 0), "audit": (1, 0, 0), "pushed": (0, 1, 1)})
    with await asyncio.to_thread(urlopen, f"http://{lab.http[0]}/api/v1/backlogs?kind=jetstream") as response:
        rows = json.load(response)["items"]
    expect("the oldest messages over HTTP", [began_ms < row["oldest"] < time.time() * 1000 for row in rows], [True] * 3)

    for consumer, offsets in {"worker": [2, 3], "audit": [3]}.items():
        expect(f"the peek at {consumer}", [it["offset"] for it in lab.walser("backlog", f"--peek={consumer}")["items"]], offsets)

    events = [trace(token, "worker") for token in "abcd"]
    expect("the worker's events", [(event["event"], event["attempt"]) for event in events],
           [("done", None), ("done", 1), ("held", 1), ("waiting", None)])
    expect("why it is done", [event["detail"].split()[0] for event in events[:2]], ["acknowledged,", "exhausted:"])
    expect("the events behind a filter", [trace(token, "audit")["event"] for token in "ad"], ["skipped", "waiting"])

    size = (await scene.js.stream_info(name)).state.bytes
    expect("the gauges", [lab.metric(f"walser_jetstream_{gauge}") for gauge in ("streams", "consumers", "messages", "bytes")],
           [1, 3, 4, size])
    expect("whether the index takes memory", lab.metric("walser_jetstream_index_bytes") > 0, True)
    series = f'walser_backlog_in_flight{{kind="jetstream",reader="worker",topic="{name}"}}'
    await expect_soon("the worker's gauge", lambda: lab.metric(series), 1)

    line = f"jetstream 'worker' on topic {name}: 1 waiting, 1 in flight"
    for command in (["delete", name], ["trim", name, "--before=4"]):
        preview = lab.run("topic", *command, "--dry-run").stderr
        expect(f"whether the preview {preview!r} counts the worker's messages", line in preview, True)


async def changed_topic(scene: Scene) -> None:
    """A trim obeys `deny_purge`. The stream reports the replicas that its topic has, and an update restores them."""
    lab, name, count = scene.lab, scene.name, len(scene.ports)
    config = (await scene.add_stream(deny_purge=True)).config
    await scene.publish("ab")
    trim = await asyncio.to_thread(lab.run, "topic", "trim", name, "--before=1", "--yes")
    expect(f"the refused trim: {trim.stderr}", (trim.returncode > 0, await scene.stored()), (True, [1, 2]))

    def replicas() -> int:
        return len(lab.walser("topic", "describe", name)[0]["partitions"][0]["replicas"])

    await asyncio.to_thread(lab.walser, "topic", "alter", name, "--replication-factor=1")
    await expect_soon("the topic's replicas", replicas, 1)
    await asyncio.sleep(SPREAD_SECONDS)
    expect("the stream's replicas", (await scene.js.stream_info(name)).config.num_replicas, 1)
    await scene.js.update_stream(config)
    await expect_soon("the topic's replicas after an update", replicas, count)


async def full_index(scene: Scene) -> None:
    """A node without memory for its indexes says so in its health, and still lets a key be purged."""
    lab = scene.lab
    lab.walser("config", "set", "nats.stream.index.bytes=1048576", "--yes")
    bucket = await scene.js.create_key_value(bucket=scene.name)
    codes = [await error_code(bucket.put(f"{number}{'k' * 3000}", b"")) for number in range(400)]
    expect("the first and the last put", (codes[0], codes[-1]), (None, 10077))
    expect("the purge of a key", await error_code(bucket.purge(f"0{'k' * 3000}")), None)

    def findings() -> list[str]:
        with urlopen(f"http://{lab.http[0]}/api/v1/health") as response:
            return [it["id"] for it in json.load(response)["findings"] if "nats.stream.index.bytes" in it["summary"]]

    await expect_soon("the findings", findings, ["memory_exhausted"])


async def bucket_keys(scene: Scene) -> None:
    """The HTTP API lists the keys of a bucket by prefix and in pages, at any node."""
    bucket = await scene.js.create_key_value(bucket=scene.name, replicas=len(scene.ports))
    for key, value in [("a.1", b"old"), ("a.1", b"new"), ("a.2", b"x" * 300), ("a.3", b""), ("b", b"other")]:
        await bucket.put(key, value)
    await bucket.delete("a.3")

    def page(node: str, query: str) -> tuple[list[tuple[str, int, str, int, bool]], str | None]:
        with urlopen(f"http://{node}/api/v1/buckets/{scene.name}/keys?prefix=a.&{query}") as response:
            found = json.load(response)
        return [(it["key"], it["revision"], it["preview"], it["bytes"], it["deleted"]) for it in found["items"]], found["next"]

    for node in scene.lab.http:
        expect("the first page", await asyncio.to_thread(page, node, "limit=2"),
               ([("a.1", 2, "new", 3, False), ("a.2", 3, "x" * 256, 300, False)], "a.3"))
        expect("the last page", await asyncio.to_thread(page, node, "cursor=a.3"), ([("a.3", 6, "", 0, True)], None))
