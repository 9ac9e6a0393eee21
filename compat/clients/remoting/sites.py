"""The servers that a scenario runs against: Walser's nodes, or Apache RocketMQ."""

import json
import shutil
import sys
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from clients.remoting import builds, frames
from clients.remoting.frames import NOBODY, OK, Keys
from clients.rocketmq import apps, lab, logins, peer
from harness import brokers
from harness.lab import PASSWORD, expect, until


class Site(ABC):
    """Running servers."""

    work: Path
    cluster: str
    broker_name: str
    # What clients take as name servers, and the broker behind each.
    names: list[str]
    brokers: list[str]
    grpc: str
    # Who prepares topics and users.
    admin: Keys = NOBODY

    def ask(self, code: int, fields: dict[str, Any], body: object = None) -> frames.Answer:
        """A request to the broker that has to succeed."""
        answer = frames.ask(self.brokers[0], code, fields, b"" if body is None else json.dumps(body).encode(), self.admin)
        expect(f"the code for request {code} ({answer.remark})", answer.code, OK)
        return answer

    def has_route(self, topic: str) -> bool:
        """Whether every name server knows a topic."""
        return all(frames.ask(it, frames.ROUTE, {"topic": topic}, keys=self.admin).code == OK for it in self.names)

    def await_route(self, topic: str) -> None:
        """Waits until every name server knows a topic."""
        until(f"the route of {topic}", lambda: self.has_route(topic))

    @abstractmethod
    def create(self, topic: str, queues: int) -> None:
        """Creates a topic."""

    @abstractmethod
    def prepare_group(self, group: str) -> None:
        """Runs before a consumer starts."""

    @abstractmethod
    def user(self, name: str, writes: str = "", reads: str = "") -> Keys:
        """Creates a user who may write to one topic, and read another in the group of the same name."""

    @abstractmethod
    def kill(self, number: int) -> None:
        """Sends SIGKILL to a broker."""

    @abstractmethod
    def revive(self) -> None:
        """Starts the killed brokers, and waits until all is well."""

    def finish(self) -> None:
        """Ends a stage."""


class Walser(Site):
    """One node or three."""

    cluster = broker_name = "walser"

    def __init__(self, work: Path, size: int, cleanup: ExitStack, is_secured: bool, is_balanced: bool) -> None:
        shutil.rmtree(work, ignore_errors=True)
        self.work, self.lab = work, lab.Lab(work, size, cleanup)
        ports = [brokers.free_port() for _ in range(size)]
        self.names = self.brokers = [f"127.0.0.1:{port}" for port in ports]
        self.http = [f"127.0.0.1:{brokers.free_port()}" for _ in ports]
        self.grpc = self.lab.addresses[-1]
        for node, address, http in zip(self.lab.nodes, self.names, self.http, strict=True):
            node.settings |= {"rocketmq.remoting.listeners": address, "http.listeners": http, "rocketmq.trace.enable": "false"}
        if is_balanced:
            front = brokers.free_port()
            self.lab.spawn("balancer", [sys.executable, str(apps.HERE / "balancer.py"), *map(str, [front, *ports])])
            self.names = [f"127.0.0.1:{front}"]
            for node in self.lab.nodes:
                node.settings["rocketmq.remoting.advertised.address"] = self.names[0]
        if is_secured:
            # If all of Kafka's listeners have TLS, this protocol demands it too.
            for node in self.lab.nodes:
                node.second_listener = f"SASL_PLAINTEXT://127.0.0.1:{brokers.free_port()}"
            logins.start(self.lab)
            self.admin = self._keys("admin")
        else:
            self.lab.brokers.start()
        until("the ports", lambda: all(brokers.listening(int(it.partition(":")[2])) for it in self.names + self.brokers))

    def create(self, topic: str, queues: int) -> None:
        self.lab.walser("topic", "create", topic, "--partitions", str(queues))
        self.await_route(topic)

    def prepare_group(self, group: str) -> None:
        """A group needs no setup."""

    def user(self, name: str, writes: str = "", reads: str = "") -> Keys:
        if writes:
            self.lab.walser("acl", "allow", name, "--write", "--topic", writes)
        if reads:
            self.lab.walser("acl", "allow", name, "--read", "--topic", reads, "--group", reads)
        self.lab.walser("user", "create", name, "--password-stdin", stdin=PASSWORD)
        keys = self._keys(name)
        # An earlier request would be a failed login, which delays all others from this address.
        until(f"each node to know {name}",
              lambda: all(name in str(self.lab.walser("user", "list", server=it.bootstrap)) for it in self.lab.nodes))
        return keys

    def _keys(self, name: str) -> Keys:
        found = until("the key", lambda: self.lab.walser("user", "key", name, "--password-stdin", stdin=PASSWORD))
        return name, found[0]["key"]

    def kill(self, number: int) -> None:
        self.lab.nodes[number].kill()

    def revive(self) -> None:
        for node in self.lab.nodes:
            if not node.process:
                node.spawn()
        until("the nodes", lambda: all(brokers.serving(it.port) for it in self.lab.nodes))
        self.lab.brokers.settle()

    def finish(self) -> None:
        expect("the exit code of a node", self.lab.brokers.ended(), None)
        self.lab.brokers.stop()
        expect("errors in the logs", self.lab.brokers.complaints(), [])


class Apache(Site):
    """A name server and one broker. The settings switch on what Walser always has, and shorten the same intervals."""

    cluster, broker_name = "DefaultCluster", "a"
    SETTINGS = """
        enablePropertyFilter=true
        recallMessageEnable=true
        transactionTimeOut=1000
        transactionCheckInterval=1000
        transactionCheckMax=1000
        brokerFastFailureEnable=false
        osPageCacheBusyTimeOutMills=30000
        mappedFileSizeCommitLog=67108864
        maxHashSlotNum=10000
        maxIndexNum=100000
    """
    LOGIN = """
        authenticationEnabled=true
        authorizationEnabled=true
        authenticationMetadataProvider=org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider
        authorizationMetadataProvider=org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider
        initAuthenticationUser={"username":"admin","password":"admin-secret"}
        innerClientAuthenticationCredentials={"accessKey":"admin","secretKey":"admin-secret"}
    """
    RUNTIME_INFO, UPDATE_GROUP, CREATE_USER, CREATE_ACL = 28, 200, 3001, 3006

    def __init__(self, work: Path, cleanup: ExitStack, is_secured: bool, has_grpc: bool) -> None:
        port = brokers.free_port() if has_grpc else 0
        self.server = peer.Apache(work, cleanup, builds.SHORT_LIVED, self.SETTINGS + self.LOGIN * is_secured, port)
        self.work, self.grpc = work, f"127.0.0.1:{port}"
        self.names, self.brokers = [self.server.address], [f"127.0.0.1:{self.server.port}"]
        self.admin = ("admin", "admin-secret") if is_secured else NOBODY
        self.server.start()
        # The first such request loads so many classes that `mqadmin clusterList` can time out.
        # Apache fails it until it has taken the first sample for its statistics.
        until("Apache's statistics", lambda: frames.ask(self.brokers[0], self.RUNTIME_INFO, {}, keys=self.admin).code == OK)
        # The broker has a topic with the cluster's name. Its route shows that the name server knows the broker.
        self.await_route(self.cluster)

    def create(self, topic: str, queues: int) -> None:
        self.ask(frames.UPDATE_TOPIC, frames.topic_fields(topic, queues))
        self.await_route(topic)

    def prepare_group(self, group: str) -> None:
        """The first heartbeat would create the retry topic too, but the Go client then finds it 30 seconds later."""
        if not self.has_route(f"%RETRY%{group}"):
            self.ask(self.UPDATE_GROUP, {}, {"groupName": group})
            self.create(f"%RETRY%{group}", 1)

    def user(self, name: str, writes: str = "", reads: str = "") -> Keys:
        self.ask(self.CREATE_USER, {"username": name}, {"username": name, "password": "user-secret", "userType": "Normal"})
        rights: dict[str, list[str]] = {f"Topic:{writes}": ["Pub"]} if writes else {}
        for resource in [f"Topic:{reads}", f"Group:{reads}"] if reads else []:
            rights.setdefault(resource, []).append("Sub")
        entries = [{"resource": resource, "actions": actions, "decision": "Allow"} for resource, actions in rights.items()]
        subject = {"subject": f"User:{name}"}
        self.ask(self.CREATE_ACL, subject, subject | {"policies": [{"policyType": "Custom", "entries": entries}]})
        return name, "user-secret"

    def kill(self, number: int) -> None:
        self.server.kill()

    def revive(self) -> None:
        self.server.start()
