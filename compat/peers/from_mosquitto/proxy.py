"""Every listener behind a real HAProxy.

Most clients cannot choose their own address. So they pass a first relay, which connects from CLIENT as a router would.
"""

import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from harness import brokers, install
from harness.lab import PASSWORD, expect, until
from peers.from_mosquitto import visits
from peers.from_mosquitto.clients import V5, Lab, differences
from peers.from_mosquitto.visits import Visit

CLIENT, BALANCER, UNLISTED = "127.0.0.7", "127.0.0.9", "127.0.0.10"
HEADERS = ("send-proxy", "send-proxy-v2")
VISIT_SECONDS, REFUSAL_SECONDS = 20, 3


class Site:
    """Secured nodes. `fronts` has the ports that clients use, in the order of `lab.ports`."""

    def __init__(self, lab: Lab, has_tls: bool) -> None:
        install.need("haproxy", "haproxy")
        lab.ports["kafka"] = [brokers.free_port() for _ in lab.nodes]
        self.lab, self.fronts = lab, {name: [brokers.free_port() for _ in lab.nodes] for name in visits.ALL}
        for node, port, front, http in zip(lab.nodes, lab.ports["kafka"], self.fronts["kafka"], lab.http, strict=True):
            node.second_listener = f"OUTSIDE://127.0.0.1:{port}"
            node.settings |= {
                "advertised.listeners": f"SASL_SSL://{node.bootstrap},OUTSIDE://127.0.0.1:{front}",
                "listener.security.protocol.map": f"SASL_SSL:SASL_SSL,OUTSIDE:{'SASL_SSL' if has_tls else 'SASL_PLAINTEXT'}",
                "inter.broker.listener.name": "SASL_SSL", "http.listeners": "https://" * has_tls + http,
                "allow.insecure.listeners": str(not has_tls).lower(), "proxy.protocol.addresses": f"{BALANCER}/32"}
        ca = lab.start_secured(has_second_listener=True)
        self.ca, self.keys = ca if has_tls else "", dict[str, str]()
        self.listeners = [it for it in visits.ALL if not (has_tls and it == "rocketmq")]
        lab.walser("topic", "create", visits.TOPIC)
        lab.walser("acl", "allow", "*", "--all", "--topic=*", "--exchange=*", "--subject=>", "--cluster", f"--host={CLIENT}")

    @contextmanager
    def balancer(self, source: str, header: str) -> Iterator[None]:
        """HAProxy connects to the nodes from `source`."""
        text = "defaults\n mode tcp\n maxconn 100\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n"
        for name, fronts in self.fronts.items():
            for front, port in zip(fronts, self.lab.ports[name], strict=True):
                text += (f"listen router-{front}\n bind 127.0.0.1:{front}\n server next 127.0.0.2:{front} source {CLIENT}\n"
                         f"listen balancer-{front}\n bind 127.0.0.2:{front}\n server node 127.0.0.1:{port} source {source} {header}\n")
        file = self.lab.work / "haproxy.cfg"
        file.write_text("global\n maxconn 400\n" + text)
        process = self.lab.spawn([shutil.which("haproxy") or "", "-db", "-f", file], self.lab.work / "haproxy.log")
        until("HAProxy", lambda: all(brokers.listening(it[-1]) for it in self.fronts.values()))
        yield
        process.kill()
        process.wait()

    def visit(self, listener: str, user: str, seconds: int) -> object:
        """The user's addresses in the list of connections, or the client's error."""
        seen: set[str] = set()

        def look() -> None:
            seen.update(it["address"].partition(":")[0] for it in self.lab.walser("connection", "list", f"--of-user={user}")["items"])

        try:
            visits.ALL[listener](Visit(self.fronts[listener][-1], user, self.keys.get(user, ""), self.ca, seconds, look))
        except Exception as error:  # noqa: BLE001 - each client has exceptions of its own
            return error
        return seen

    def admit(self, user: str) -> None:
        """Creates a user, and notes its key."""
        self.lab.admit(user)
        if user.startswith("rocketmq"):
            self.keys[user] = self.lab.walser("user", "key", user, "--password-stdin", stdin=PASSWORD)["key"]

    def audited(self, user: str) -> set[str]:
        """The addresses of a user in the audit logs."""
        lines = (json.loads(line) for it in self.lab.nodes for line in (it.data / "security" / "audit.log").read_text().splitlines())
        return {it["address"] for it in lines if it.get("principal") == f"User:{user}"}


def behind_balancer(lab: Lab, has_tls: bool) -> None:
    """Only the client's address has rights, so a visit succeeds only if the rules see that address."""
    site, found, wanted = Site(lab, has_tls), dict[str, object](), dict[str, object]()
    for header in HEADERS:
        with site.balancer(BALANCER, header):
            for listener in site.listeners:
                site.admit(user := f"{listener}-{header}")
                found[f"the connections of {user}"] = site.visit(listener, user, VISIT_SECONDS)
                wanted[f"the connections of {user}"] = {CLIENT}
                if user in site.keys:
                    # RocketMQ signs each request instead of logging in, so only a wrong key shows in the audit log.
                    site.keys[user], key = "wrong", site.keys[user]
                    site.visit(listener, user, REFUSAL_SECONDS)
                    site.keys[user] = key
    users = {it: f"{it}-{HEADERS[0]}" for it in site.listeners}
    direct = lab.device("direct", users["mqtt"], version=V5, tls=Visit(0, "", "", site.ca, 0, print).tls)
    expect("a message from another address", direct.publish(visits.TOPIC), "refused")
    for what, source, header in (("no header", BALANCER, ""), *((f"{it} from elsewhere", UNLISTED, it) for it in HEADERS)):
        with site.balancer(source, header), ThreadPoolExecutor(len(users)) as pool:
            outcomes = pool.map(partial(site.visit, seconds=REFUSAL_SECONDS), users, users.values())
            for listener, outcome in zip(users, outcomes, strict=True):
                found[f"{listener} refuses {what}"], wanted[f"{listener} refuses {what}"] = isinstance(outcome, Exception), True
    for user in (f"{listener}-{header}" for listener in site.listeners for header in HEADERS):
        found[f"the audit log of {user}"] = site.audited(user)
        # These have also logged in without the balancer.
        wanted[f"the audit log of {user}"] = {CLIENT, "127.0.0.1"} if user == users["mqtt"] or user in site.keys else {CLIENT}
    differences(found, wanted)


def proxy(lab: Lab) -> None:
    """Rules, the list of connections and the audit log see the client. Only a listed address may send a header, and it has to."""
    behind_balancer(lab, has_tls=False)


def proxy_tls(lab: Lab) -> None:
    """The same holds if the balancer passes TLS through."""
    behind_balancer(lab, has_tls=True)
