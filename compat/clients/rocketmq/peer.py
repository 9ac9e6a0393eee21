"""Apache RocketMQ 5.5 as a peer: a name server and one broker. It listens on every address, so call `apps.isolate` first."""

import json
import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from clients.rocketmq import apps
from harness import brokers
from harness.lab import expect, until

START_SECONDS_MAX = 180
OPENS = [f"--add-opens=java.base/{it}=ALL-UNNAMED" for it in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]


def broker_port() -> int:
    """A free port whose neighbours are free too. The broker also takes the second below it, and the next."""
    while True:
        ports = [brokers.free_port() for _ in range(4)]
        if ports == list(range(ports[0], ports[0] + 4)):
            return ports[2]


class Apache:
    """Not started yet. With `grpc_port`, the broker runs in the process of its proxy. `options` are for the JVMs."""

    def __init__(self, home: Path, cleanup: ExitStack, options: Sequence[str], settings: str = "", grpc_port: int = 0) -> None:
        self.home, self.grpc_port = home, grpc_port
        self.name_port, self.port = brokers.free_port(), broker_port()
        self.address = f"127.0.0.1:{self.name_port}"
        self.java = ["java", *options, *OPENS, f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", f"-DRMQ_PROXY_HOME={home}",
                     "-cp", f"{apps.built('apache')}/lib/*"]
        self.servers: dict[str, apps.Process] = {}
        self.config = home / "store" / "config"
        shutil.rmtree(home, ignore_errors=True)
        self.config.mkdir(parents=True)
        cleanup.callback(shutil.rmtree, home / "store")
        self.cleanup = cleanup
        (home / "names.conf").write_text(f"listenPort={self.name_port}\n")
        (home / "broker.conf").write_text(f"brokerName=a\nbrokerIP1=127.0.0.1\nnamesrvAddr={self.address}\n"
                                          f"listenPort={self.port}\nhaListenPort={self.port + 1}\n{settings}")
        proxy = {"rocketMQClusterName": "DefaultCluster", "grpcServerPort": grpc_port, "remotingListenPort": brokers.free_port()}
        (home / "proxy.json").write_text(json.dumps(proxy))

    @property
    def pids(self) -> list[int]:
        """The processes."""
        return [it.process.pid for it in self.servers.values()]

    def start(self) -> None:
        """Starts the name server unless it runs, and then the broker."""
        if not self.servers:
            self._run("names", "namesrv.NamesrvStartup -c names.conf")
        self._run("broker", f"proxy.ProxyStartup -pm local -n {self.address} -pc proxy.json -bc broker.conf" if self.grpc_port
                  else "broker.BrokerStartup -c broker.conf")

    def kill(self) -> None:
        """Kills the broker."""
        self.servers["broker"].kill()

    def _run(self, name: str, program: str) -> None:
        def is_ready() -> bool:
            expect(f"the exit code of Apache's {name}, whose log is in {self.home}", server.process.poll(), None)
            return any(it in server.output.read_text() for it in ("boot success", "startup successfully"))

        server = apps.Process(self.home / f"{name}.out", [*self.java, *f"org.apache.rocketmq.{program}".split()])
        self.servers[name] = server
        self.cleanup.callback(server.kill)
        until(f"Apache's {name}", is_ready, START_SECONDS_MAX)
