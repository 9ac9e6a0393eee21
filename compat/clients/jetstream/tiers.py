"""A stream whose old messages only a bucket has, while that bucket is away."""

import asyncio
import json
import shutil
from pathlib import Path
from urllib.request import urlopen

from nats.js.api import AckPolicy

from clients.jetstream.scene import Scene, fetch, fetch_available, sequences
from harness.lab import Lab, expect, until

# A message has a summary after at most 20 seconds.
SUMMARY_SECONDS = 22


def bucket_of(lab: Lab) -> Path:
    """The directory that all nodes share."""
    return Path(lab.work) / "bucket"


def settings(lab: Lab) -> dict[str, str]:
    """What the nodes of these checks start with."""
    return {"remote.storage.url": f"file://{bucket_of(lab)}", "remote.log.manager.task.interval.ms": "500"}


async def bucket_away(scene: Scene) -> None:
    """The stream loads, takes messages and serves new ones. An old message waits, and loses no delivery attempt."""
    lab, name = scene.lab, scene.name

    def local_bytes() -> int:
        with urlopen(f"http://{lab.http[0]}/api/v1/topics/{name}") as response:
            return int(json.load(response)["bytes"])

    await scene.add_stream()
    lab.walser("config", "set", f"--topic={name}", "remote.storage.enable=true", "local.retention.ms=1000", "file.delete.delay.ms=0")
    await scene.publish("aaa")
    await scene.js.add_consumer(name, durable_name="all", ack_policy=AckPolicy.EXPLICIT, ack_wait=0.2, max_deliver=1)
    await asyncio.sleep(SUMMARY_SECONDS)
    await asyncio.to_thread(until, "the move to the bucket", lambda: local_bytes() == 0)
    lab.walser("config", "set", f"--topic={name}", "local.retention.ms=3600000")

    unmounted = bucket_of(lab).rename(bucket_of(lab).with_name("unmounted"))
    await scene.restart()
    await scene.publish("b")
    from_start = await scene.js.pull_subscribe_bind("all", name)
    expect("the deliveries without the bucket", await fetch_available(from_start), [])
    expect("the new message", sequences(await fetch(await scene.js.pull_subscribe(f"{name}.b", "new"), 1)), [4])

    shutil.rmtree(bucket_of(lab), ignore_errors=True)
    unmounted.rename(bucket_of(lab))
    expect("the deliveries with the bucket", sequences(await fetch(from_start, 4)), [1, 2, 3, 4])
