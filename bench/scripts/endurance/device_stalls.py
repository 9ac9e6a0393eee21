"""The block devices of three nodes stall in turn. Unlike in `stalls`, that can block any call of the file system. It needs root."""

import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path

import stalls
from acknowledgements import NODES, produce, publish
from servers import WORK, Servers

from harness import publishing, rabbitmq
from harness.ports import free_port

DEVICES = WORK / "devices"
# The requests of ioctl behind `fsfreeze`.
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878


def mount_new(image: Path, size: str, directory: Path, cleanup: ExitStack) -> None:
    """Makes an ext4 in a sparse file, and mounts it."""
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", image, size], check=True,
                   stdout=subprocess.DEVNULL)
    subprocess.run(["mount", "-o", "loop", image, directory], check=True)
    cleanup.callback(lambda: subprocess.run(["umount", "--lazy", directory], check=True))


def device(name: str, cleanup: ExitStack) -> stalls.Disk:
    """Mounts a file system at the folder of a node. Its image lies in a second one, which can be frozen."""
    memory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
    outer = DEVICES / f"below-{name}"
    mount_new(memory / "image", "12G", outer, cleanup)
    mount_new(outer / "image", "10G", DEVICES / name, cleanup)
    descriptor = os.open(outer, os.O_RDONLY)
    cleanup.callback(os.close, descriptor)

    @contextmanager
    def stalled() -> Iterator[None]:
        fcntl.ioctl(descriptor, FIFREEZE, 0)
        try:
            yield
        finally:
            fcntl.ioctl(descriptor, FITHAW, 0)

    return stalled


def conditions_on(folders: list[str], cleanup: ExitStack) -> stalls.Conditions:
    """Gives each folder a device."""
    cleanup.callback(shutil.rmtree, DEVICES, ignore_errors=True)
    return {"healthy": nullcontext, "stalls": partial(stalls.in_turn, [device(it, cleanup) for it in folders])}


def table(names: list[str]) -> publishing.Table:
    """A row for each server and protocol."""
    rows = [["server", *stalls.COLUMNS]]
    for name in names:
        with ExitStack() as cleanup:
            if name == "RabbitMQ":
                conditions = conditions_on([f"peer{it}@localhost" for it in range(NODES)], cleanup)
                urls = [f"amqp://127.0.0.1:{it.ports['amqp']}" for it in rabbitmq.start_cluster(DEVICES, cleanup, [{}] * NODES)]
                rows.append(stalls.row("RabbitMQ, quorum queues", partial(publish, urls), conditions))
                continue

            conditions = conditions_on([f"node-{it + 1}" for it in range(NODES)], cleanup)
            addresses = [f"127.0.0.1:{free_port()}" for _ in range(NODES)]
            servers = Servers(name, NODES, cleanup, settings=[{"amqp.listeners": it} for it in addresses], work=DEVICES)
            rows.append(stalls.row("Walser, Kafka's protocol", partial(produce, servers, []), conditions))
            rows.append(stalls.row("the same with `sync.replicas=all`", partial(produce, servers, ["sync.replicas=all"]), conditions))
            rows.append(stalls.row("Walser, AMQP", partial(publish, [f"amqp://{it}" for it in addresses]), conditions))
    return rows
