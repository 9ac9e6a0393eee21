"""A subscriber costs what its own messages cost, and the members of a shared subscription get equal work."""

import time
from pathlib import Path

from clients.mqtt.lab import Lab, until
from clients.mqtt.packets import PUBACK, expect
from clients.mqtt.walser_only import scene_of

DEVICES = 12
MESSAGES_EACH = 100
OTHER_BYTES = 100_000


def bytes_read(lab: Lab) -> int:
    """What the nodes have read from files, also through the page cache."""
    return sum(int(Path(f"/proc/{node.process.pid}/io").read_text().split()[1]) for node in lab.nodes)


def is_indexed(lab: Lab, end: int) -> bool:
    """Whether the key index of each replica reaches up to this offset."""
    return all(any(Path(node.data).glob(f"mqtt-0/*.{end:020}.keys")) for node in lab.nodes)


def returning_devices(lab: Lab) -> None:
    """Devices that return get their messages in order, and do not read the traffic between them."""
    lab.start()
    lab.walser("topic", "create", "mqtt", "--partitions=1", f"--replication-factor={len(lab.nodes)}")
    scene = scene_of(lab, "returning")
    filters = ("device/{}/command", "device/{}/#", "+/{}/command")
    for number in range(DEVICES):
        device = scene.lasting(f"device{number}")
        device.subscribe(filters[number % len(filters)].format(number))
        device.disconnect()

    office = scene.connect()
    for count in range(MESSAGES_EACH):
        office.send(b"".join(office.message(f"device/{number}/command", b"%d" % count, 1) for number in range(DEVICES)))
        for _ in range(DEVICES):
            office.wait(PUBACK)
        office.publish("device/camera/image", bytes(OTHER_BYTES))
    until("the index", lambda: is_indexed(lab, MESSAGES_EACH * (DEVICES + 1)))
    # A subscription waits until the shards have scanned the log.
    scene.subscriber("device/+/retained").disconnect()

    before = bytes_read(lab)
    for number in range(DEVICES):
        received = scene.lasting(f"device{number}").payloads(MESSAGES_EACH)
        expect(f"the messages of device {number}", received, [b"%d" % count for count in range(MESSAGES_EACH)])
    share_of_log = (bytes_read(lab) - before) / DEVICES / (MESSAGES_EACH * OTHER_BYTES)
    expect(f"whether a device has read over a third of the log ({share_of_log:.2f})", share_of_log > 1 / 3, False)


def even_turns(lab: Lab) -> None:
    """Members at different nodes take turns, also after the subscription has been idle."""
    lab.start()
    lab.walser("topic", "create", "mqtt", "--partitions=1")
    scene = scene_of(lab, "turns")
    workers = [scene.subscriber("$share/workers/jobs/+") for _ in range(3)]
    office = scene.connect()
    jobs = [b"%d" % number for number in range(30)]
    for _ in range(2):
        time.sleep(4)
        for job in jobs:
            office.publish("meters/1", b"other")
            office.publish("jobs/1", job)

        shares: list[list[bytes]] = [[] for _ in workers]
        def has_all_jobs(shares: list[list[bytes]] = shares) -> bool:
            for worker, share in zip(workers, shares, strict=True):
                while message := worker.read(0.05):
                    worker.ack(PUBACK, message.id)
                    share.append(message.payload)
            return sum(map(len, shares)) >= len(jobs)

        until("the jobs", has_all_jobs)
        expect("the jobs", sorted(job for share in shares for job in share), sorted(jobs))
        counts = [len(share) for share in shares]
        expect(f"whether a worker has over 40 % of the jobs ({counts})", max(counts) > 0.4 * len(jobs), False)
