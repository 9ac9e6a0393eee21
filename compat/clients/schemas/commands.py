"""The command line on secured nodes, whose registry is behind HTTPS."""

import os
import pty
import subprocess
from contextlib import suppress

from clients.schemas.scene import Scene, avro, scenario
from harness import brokers
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect


@scenario
def by_url(scene: Scene) -> None:
    """A registry that is named by its URL needs its own authority and login. It never gets those of the broker."""
    lab = scene.lab
    lab.walser("schema", "register", scene.subject, stdin=avro())
    command = ["schema", "show", scene.subject, f"--registry=https://{lab.http[-1]}/registry"]
    trust, user = f"--registry-ca={lab.login['WALSER_CA']}", "--registry-user=admin"
    for flags, password, part in (([user], PASSWORD, "certificate"), ([trust], PASSWORD, "credentials"), ([trust, user], "wrong", "credentials"),
                                  ([trust, user], PASSWORD, "Order")):
        lab.login["WALSER_REGISTRY_PASSWORD"] = password
        done = lab.run(*command, *flags)
        expect(f"the success with {flags}, and '{part}' in '{done.stderr}'",
               [done.returncode == 0, part in done.stdout + done.stderr], [part == "Order", True])


@scenario
def on_a_terminal(scene: Scene) -> None:
    """A terminal shows records decoded, unless it is told not to."""
    lab = scene.lab
    lab.walser("schema", "register", scene.subject, stdin=avro())
    lab.walser("topic", "produce", scene.topic, "--value-schema", stdin='{"a": 5}')
    for flags in ([], ["--raw"]):
        ours, theirs = pty.openpty()
        command = [str(brokers.Broker.binary), "topic", "consume", scene.topic, "--from=start", "--max=1", f"-b={lab.brokers.bootstrap}"]
        subprocess.run([*command, *flags], stdout=theirs, env=os.environ | lab.login, check=True, timeout=PATIENCE_SECONDS)
        os.close(theirs)
        shown = b""
        # The end of a terminal is an error.
        with suppress(OSError):
            while more := os.read(ours, 4096):
                shown += more
        os.close(ours)
        expect(f"whether {shown!r} is decoded", b'"a"' in shown, not flags)
