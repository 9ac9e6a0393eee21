"""Runs `worker.py` in a process of its own, because it needs RocketMQ's client."""

import json
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import install

HERE = Path(__file__).resolve().parent
END_SECONDS_MAX = 180


def python() -> Path:
    """Installs the client if it is missing."""
    return Path(install.python_tool("rocketmq-python", HERE.parents[1] / "clients" / "rocketmq" / "requirements.txt").ready() / "bin" / "python")


class Load:
    """Writers at every node, and two readers. Each node is a pair of addresses: RocketMQ and HTTP."""

    def __init__(self, nodes: list[tuple[str, str]], may_repeat: bool = False) -> None:
        plan = json.dumps({"nodes": nodes, "may_repeat": may_repeat})
        self.process = subprocess.Popen([python(), HERE / "worker.py", plan], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.last: dict[str, Any] = {"acknowledged": {}}
        self._listening = threading.Thread(target=self._listen, daemon=True)
        self._listening.start()

    def _listen(self) -> None:
        for line in self.process.stdout or ():
            self.last = json.loads(line)

    def progress(self, steps: int) -> Callable[[], str]:
        """A function that names a writer without so many more acknowledgements than now."""
        before = self.last["acknowledged"]

        def missing() -> str:
            now = self.last["acknowledged"] or {"any writer": 0}
            return next((f"{name} gets no acknowledgements" for name in now if now[name] < before.get(name, 0) + steps), "")

        return missing

    def finish(self) -> list[str]:
        """Ends the load on a whole cluster, and returns the faults."""
        if self.process.stdin:
            self.process.stdin.close()
        self._listening.join(END_SECONDS_MAX)
        self.kill()
        return list(self.last.get("faults", ["the RocketMQ and HTTP clients ended without a verdict"]))

    def summary(self) -> str:
        """What was checked."""
        return f"{sum(self.last['acknowledged'].values())} RocketMQ and HTTP messages acknowledged"

    def kill(self) -> None:
        """Ends the clients at once."""
        self.process.kill()
        self.process.wait()
