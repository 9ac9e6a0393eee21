"""The life of a default installation, while a client of each protocol writes and reads."""

import json
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from urllib.error import HTTPError
from urllib.request import urlopen

from harness.lab import expect
from packages.helm.chart import helm_program, output_of
from packages.helm.control import CORE, kubectl
from packages.helm.release import OUTSIDE, SERVICE, Release, expect_refusal, step
from packages.helm.traffic import Traffic

# Longer than a stop hook waits for an answer.
HOLD_SECONDS = 25
# Far below the grace period.
SHUTDOWN_SECONDS_MAX = 120
SINGLE = [f"single-{it}" for it in range(200)]


def run(release: Release) -> None:
    with step("install, and connect as the notes say"):
        release.follow_notes(release.install({}))
        release.until_whole(3)
        output_of(*release.container(0).command("/walser", "cluster", "status", "--user", "admin"))
        traffic = Traffic(release)
        traffic.check()

    with step("Kafka, HTTP and MQTT refuse clients without TLS or a login"):
        refuse_strangers(release)
    with step("a rollout that opens the outside, to new addresses and beside a topic with one replica"):
        roll(release)
        traffic.check()
    with step("a node is down: upgrades and evictions are refused, and a rollout waits"):
        hold(release)
        traffic.check()
    with step("a pod with a new volume is not ready until it is in sync"):
        refill(release)
        traffic.check()
    with step("scale to five nodes, and down to three"):
        shrink(release)
        traffic.check()
    with step("scale up with an old claim and without one, and roll back"):
        grow_again(release)
        traffic.check()
    with step("replace the authority"):
        revision = json.loads(output_of(helm_program(), "status", "walser", "--output=json"))["version"]
        replace_authority(release, traffic)
        traffic.check()
    with step("a rollback does not bring the old authority back"):
        before = secrets(release)
        with release.rollout():
            output_of(helm_program(), "rollback", "walser", str(revision), "--wait")
        expect("whether the secrets have stayed", secrets(release) == before, True)
        expect_published_authority(release)
        traffic.check()

    traffic.stop()
    with step("scale to zero and back"):
        stop_all(release, partial(kubectl, "scale", "statefulset/walser", "--replicas=0"))
        kubectl("scale", "statefulset/walser", "--replicas=3")
        release.until_whole(3)
    with step("uninstall, and install again with the same secrets and messages"):
        reinstall(release, traffic)
    with step("delete the volumes and the secrets"):
        purge(release)
    traffic.print_totals()


def secrets(release: Release) -> list[dict[str, bytes]]:
    return [release.control.secret(f"walser-{it}") for it in ("admin", "authority")]


def refuse_strangers(release: Release) -> None:
    expect_refusal("SASL_AUTHENTICATION_FAILED", partial(output_of, *release.command("topic", "list", password="wrong")))
    try:
        urlopen(f"https://{SERVICE}:9644/api/v1/topics", timeout=10, context=ssl.create_default_context(cafile=release.authority))
        raise RuntimeError("HTTP answers without a login")
    except HTTPError as error:
        expect("the answer without a login", error.code, 401)

    # A CONNECT of MQTT 3.1.1 with the right login, but without TLS.
    fields = b"".join(len(it).to_bytes(2) + it.encode() for it in ("plain", "admin", release.password))
    body = b"\0\4MQTT\4\xc2\0\0" + fields
    with socket.create_connection((SERVICE, 8883), 10) as connection, suppress(ConnectionResetError):
        connection.sendall(bytes([0x10, len(body)]) + body)
        expect("whether MQTT accepts it", connection.recv(4) == b"\x20\2\0\0", False)


def roll(release: Release) -> None:
    release.walser("topic", "create", "lonely", "--partitions=3", "--replication-factor=1")
    before = secrets(release)
    with release.rollout():
        outside = {"enabled": True, "host": OUTSIDE, "nodeHost": "walser-{node}.outside.test"}
        release.helm("upgrade", {"external": outside}, "--reset-then-reuse-values", "--wait")
    output_of(*release.command("topic", "produce", "lonely", server=f"{OUTSIDE}:9094"), text="from outside\n")
    expect("whether the secrets have stayed", secrets(release) == before, True)
    release.walser("topic", "delete", "lonely")


def hold(release: Release) -> None:
    kubelet = release.kubelet
    kubelet.held.add("walser-0")
    release.container(0).signal("KILL")
    release.until("a budget without room", lambda: kubectl("get", "pdb/walser", "-o=jsonpath={.status.disruptionsAllowed}") == "0")
    try:
        release.control.call("POST", f"{CORE}/pods/walser-1/eviction",
                             {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "walser-1"}})
        raise RuntimeError("a second node was evicted")
    except HTTPError as error:
        expect("the answer to an eviction", error.code, 429)

    expect_refusal("walser-check", partial(release.upgrade, {"podLabels": {"try": "first"}, "rollout": {"checkSeconds": 3}}))
    expect("deleted pods", [it.name for it in kubelet.nodes().values() if it.deleted.is_set()], [])

    with release.rollout():
        kubectl("rollout", "restart", "statefulset/walser")
        release.until("the deletion of the last pod", kubelet.nodes()["walser-2"].deleted.is_set)
        time.sleep(HOLD_SECONDS)
        expect("the stops while a node is down", kubelet.stops, [])
        release.walser("topic", "produce", "by-kafka", text="during the wait")

        kubelet.held.clear()
        release.until_whole(3)
        # The hook sees that the first node is in sync a moment before its probe does.
        kubelet.stops[0].unready.clear()


def refill(release: Release) -> None:
    release.walser("topic", "produce", "bulk", text=f"{'x' * 1000}\n" * 20_000)
    release.walser("config", "set", "balance.bytes.per.second=100000")
    old = release.kubelet.nodes()["walser-0"]
    kubectl("delete", "pvc/data-walser-0", "pod/walser-0")
    release.until("a new pod", lambda: release.kubelet.nodes().get("walser-0", old) is not old)

    pod = release.kubelet.nodes()["walser-0"]
    release.until("a node that serves", partial(pod.probe, "readiness", "/readyz"))
    time.sleep(5)
    expect("whether it is ready while it copies", pod.is_ready, False)

    release.walser("config", "set", "balance.bytes.per.second=50000000")
    release.until_whole(3)
    release.walser("topic", "delete", "bulk")


def expect_single_copies(release: Release) -> None:
    records = release.walser("topic", "consume", "single", "--from=start").split()
    expect("the records with one replica", sorted(records), sorted(SINGLE))


def shrink(release: Release) -> None:
    release.kubelet.stops.clear()
    release.upgrade({"replicas": 5})
    release.until_whole(5)
    release.walser("topic", "create", "single", "--partitions=10", "--replication-factor=1")
    release.walser("topic", "produce", "single", "--key-separator=:", text="".join(f"{it}:{it}\n" for it in SINGLE))

    # Four nodes are too few for this topic, so the hook fails and all pods stay.
    release.walser("topic", "create", "wide", "--replication-factor=5", "--config=min.insync.replicas=5")
    expect_refusal("walser-shrink", partial(release.upgrade, {"replicas": 3}))
    release.until_whole(5)
    release.walser("topic", "delete", "wide")

    last = release.kubelet.nodes()["walser-4"]
    release.upgrade({"replicas": 3})
    release.until_whole(3)
    expect("whether the removed node has refused its restart", "to join it anew" in last.log.read_text(), True)
    expect("stops of the nodes that stay", [it for it in release.kubelet.stops if it.pod < "walser-3"], [])
    expect_single_copies(release)


def grow_again(release: Release) -> None:
    kubectl("delete", "pvc/data-walser-4")
    release.upgrade({"replicas": 5})
    release.until_whole(5)
    release.walser("cluster", "rebalance")
    expect("nodes without replicas", [it["node"] for it in release.status()["nodes"] if not it["replicas"]], [])

    output_of(helm_program(), "rollback", "walser", "--wait")
    release.until_whole(3)
    expect_single_copies(release)
    release.walser("topic", "delete", "single")


def expect_published_authority(release: Release) -> None:
    expect("the ConfigMap", kubectl("get", "configmap/walser-ca", r"-o=jsonpath={.data.ca\.crt}"), release.authority.read_text())


def replace_authority(release: Release, traffic: Traffic) -> None:
    def advance(phase: str, *, waits: bool = True) -> str:
        return release.upgrade({"tls": {"replaceAuthority": phase}}, waits=waits)

    old = release.work / "old.crt"
    old.write_bytes(release.authority.read_bytes())
    old_key = release.control.secret("walser-authority")["tls.key"]
    expect_refusal("is trust, not sign", partial(advance, "sign"))

    with release.rollout():
        notes = advance("trust", waits=False)
        expect_refusal("not all nodes run with the phase trust", partial(advance, "sign"))
        expect_refusal("is sign, not finish", partial(advance, "finish"))
        release.until_whole(3)
    traffic.check()

    # Most clients read their trusted authorities only at their start.
    release.follow_notes(notes)
    traffic.stop()
    traffic.start()
    traffic.check()

    with release.rollout():
        advance("sign")
    traffic.check()
    with release.rollout():
        release.follow_notes(advance("finish"))

    expect_published_authority(release)
    expect("the trusted authorities", release.authority.read_text().count("BEGIN CERTIFICATE"), 1)
    expect("whether the old key is kept", old_key in release.control.secret("walser-authority").values(), False)
    ssl.get_server_certificate((SERVICE, 9092), ca_certs=str(release.authority))
    try:
        ssl.get_server_certificate((SERVICE, 9092), ca_certs=str(old))
        raise RuntimeError("a node still shows a certificate of the old authority")
    except ssl.SSLCertVerificationError:
        pass
    for number in range(3):
        trusted = release.kubelet.nodes()[f"walser-{number}"].volumes()["data"] / "data/security/ca.pem"
        expect(f"what node {number} trusts", trusted.read_text().split(), release.authority.read_text().split())


def stop_all(release: Release, command: Callable[[], object]) -> None:
    began = time.monotonic()
    release.kubelet.stops.clear()
    command()
    release.until("the end of all pods", lambda: not release.kubelet.nodes())
    seconds = time.monotonic() - began

    print(f"all pods have stopped after {seconds:.0f} s")
    expect("whether they have stopped in time", seconds < SHUTDOWN_SECONDS_MAX, True)
    expect("their exit codes", [it.exit_code for it in release.kubelet.stops], [0] * len(release.kubelet.stops))


def reinstall(release: Release, traffic: Traffic) -> None:
    before = secrets(release)
    # With a node down, no other one may stop. They have to notice that all of them go.
    release.kubelet.held.add("walser-0")
    release.container(0).signal("KILL")
    release.until("an unready pod", lambda: not release.kubelet.nodes()["walser-0"].is_ready)
    stop_all(release, partial(output_of, helm_program(), "uninstall", "walser"))
    release.kubelet.held.clear()

    release.install({})
    release.until_whole(3)
    expect("whether the secrets have stayed", secrets(release) == before, True)
    for protocol in ("kafka", "http", "nats", "rocketmq", "remoting"):
        expect(f"lost messages of {protocol}", traffic.bodies(protocol, "acknowledged") - traffic.stored(protocol), set())


def purge(release: Release) -> None:
    stop_all(release, partial(output_of, helm_program(), "uninstall", "walser"))
    kubectl("delete", "pvc,secret,configmap", "--selector=app.kubernetes.io/instance=walser")
    expect("what is left", kubectl("get", "pvc,secret,configmap,service,statefulset,pdb", "--output=name"), "")
