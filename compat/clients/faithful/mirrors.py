"""A mirror copies what it was asked for, or says at once that it does not."""

from contextlib import ExitStack

from clients.faithful.shared import channel_of, records_until
from harness.lab import Lab, until


def queues(lab: Lab, cleanup: ExitStack) -> None:
    """It copies a stream queue, and names a classic one."""
    channel = channel_of(lab, cleanup)
    channel.queue_declare("mirrored-classic", durable=True)
    channel.queue_declare("mirrored-stream", durable=True, arguments={"x-queue-type": "stream"})
    channel.basic_publish("", "mirrored-stream", b"end")

    sources = lab.work / "sources"
    sources.mkdir()
    (sources / "main.properties").write_text(f"bootstrap.servers={lab.brokers.bootstrap}\n")
    standby = Lab(lab.work / "standby", 1, cleanup, [])
    standby.start({"mirror.sources.dir": str(sources)})
    standby.walser("mirror", "create", "main", "--topics=mirrored-classic,mirrored-stream")
    until("a word on the classic queue", lambda: "mirrored-classic is not copied" in standby.run("mirror", "status", "main").stdout)
    until("the copy", lambda: standby.run("topic", "describe", "mirrored-stream").returncode == 0)
    records_until(standby, "mirrored-stream", b"end")
