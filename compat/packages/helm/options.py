"""The values that are off by default: an issued certificate, outside access, zones, a bucket, backups and monitoring."""

import json
import subprocess
from functools import partial
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

from harness.lab import expect
from packages.helm import authority, machine
from packages.helm.chart import NAMESPACE, Json, helm_program, output_of, render, render_text
from packages.helm.control import ZONES, kubectl
from packages.helm.release import OUTSIDE, SHARED_MACHINE, Release, expect_refusal, step
from packages.helm.traffic import Traffic
from tools.tiers import store

PROMETHEUS = "127.0.0.1:9090"


def run(release: Release) -> None:
    with store.running_store(machine.STATE / "bucket") as bucket:
        with step("install with all options"):
            install(release, bucket)
        with step("each node's rack is the zone of its pod"):
            zones = {it.name: it.manifest["spec"]["nodeName"] for it in release.kubelet.nodes().values()}
            expect("the racks", {f"walser-{it['node']}": it["rack"] for it in release.status()["nodes"]}, zones)
            expect("the zones", sorted(zones.values()), ZONES)
        with step("clients from outside go on through a rollout with a new password for admin"):
            from_outside(release)
        with step("a tiered topic reaches the bucket"):
            tier(release, bucket)
        with step("the nightly backup brings a topic back"):
            back_up(release, bucket)
        with step("Prometheus scrapes all nodes as the user monitor, and evaluates the alerts"):
            monitor(release)


def install(release: Release, bucket: store.Store) -> None:
    control = release.control
    machine.share_port(bucket.port)
    control.create_secret("s3", {"AWS_ACCESS_KEY_ID": store.KEY.encode(), "AWS_SECRET_ACCESS_KEY": store.SECRET.encode()})
    control.define("cert-manager.io", "Certificate")
    control.define("monitoring.coreos.com", "PodMonitor")
    control.define("monitoring.coreos.com", "PrometheusRule")

    values = {
        "settings": SHARED_MACHINE | {"remote.log.manager.task.interval.ms": 1000},
        "tls": {"certManager": {"issuerRef": {"name": "company"}}},
        "external": {"enabled": True, "host": OUTSIDE, "nodeHost": "walser-{node}.outside.test"},
        "zones": {"enabled": True, "podsHaveLabel": True},
        "s3": {"endpoint": f"http://{machine.HOST}:{bucket.port}", "region": "us-east-1", "existingSecret": "s3"},
        "tieredStorage": {"url": f"s3://{store.BUCKET}/tiers"},
        "backup": {"url": f"s3://{store.BUCKET}/backups"},
        "monitoring": {"enabled": True},
    }
    wanted = render(values)["Certificate/walser"]["spec"]
    control.create_secret(wanted["secretName"], authority.issue(machine.STATE, wanted))
    release.follow_notes(release.install(values))
    release.until_whole(3)


def from_outside(release: Release) -> None:
    status = json.loads(output_of(*release.command("cluster", "status", "--output=json", server=f"{OUTSIDE}:9094")))
    expect("the outside addresses", sorted(it["address"] for it in status["nodes"]),
           [f"walser-{it}.outside.test:9094" for it in range(3)])
    traffic = Traffic(release, OUTSIDE, 9094)
    traffic.check()

    kubectl("patch", "secret/walser-admin", "--patch", json.dumps({"stringData": {"password": "correct-horse"}}))
    with release.rollout():
        kubectl("rollout", "restart", "statefulset/walser")
        release.password = "correct-horse"
        release.until_whole(3)
    traffic.check()
    traffic.stop()

    release.upgrade({})
    output_of(helm_program(), "rollback", "walser", "1", "--wait")
    expect("the password after an upgrade and a rollback",
           release.control.secret("walser-admin")["password"], b"correct-horse")


def tier(release: Release, bucket: store.Store) -> None:
    release.walser("topic", "create", "clicks", "--config=remote.storage.enable=true", "--config=segment.bytes=1048576")
    release.walser("topic", "produce", "clicks", text=f"{'x' * 1000}\n" * 3000)
    release.until("a segment in the bucket", lambda: sum(bucket.sizes("tiers").values()) > 500_000)


def back_up(release: Release, bucket: store.Store) -> None:
    release.walser("topic", "produce", "orders", text="first\n")
    kubectl("create", "job", "first-backup", "--from=cronjob/walser-backup")
    kubectl("wait", "--for=condition=Complete", "job/first-backup", "--timeout=180s")
    release.walser("topic", "delete", "orders")

    password = release.control.secret("walser-backup")["password"].decode()
    output_of("env", f"WALSER_BACKUP_PASSWORD={password}",
              f"AWS_ACCESS_KEY_ID={store.KEY}", f"AWS_SECRET_ACCESS_KEY={store.SECRET}",
              "AWS_REGION=us-east-1", f"AWS_ENDPOINT_URL=http://127.0.0.1:{bucket.port}",
              *release.command("backup", "restore", f"s3://{store.BUCKET}/backups", "--topics=orders"))
    expect("the restored records", release.walser("topic", "consume", "orders", "--from=start"), "first\n")


def scrape_settings(release: Release, folder: Path) -> Json:
    """What the Prometheus Operator would make of the PodMonitor."""
    def value(reference: Json) -> str:
        return release.control.secret(reference["name"])[reference["key"]].decode()

    wanted = json.loads(kubectl("get", "podmonitor/walser", "-o=json"))["spec"]
    [endpoint] = wanted["podMetricsEndpoints"]
    selector = ",".join(f"{key}={value}" for key, value in wanted["selector"]["matchLabels"].items())
    targets = [f"{pod['status']['podIP']}:{port['containerPort']}"
               for pod in json.loads(kubectl("get", "pods", f"--selector={selector}", "-o=json"))["items"]
               for port in pod["spec"]["containers"][0]["ports"] if port["name"] == endpoint["port"]]
    (folder / "ca.crt").write_text(value(endpoint["tlsConfig"]["ca"]["secret"]))
    return {
        "job_name": "podMonitor", "scheme": endpoint["scheme"], "metrics_path": endpoint["path"], "params": endpoint["params"],
        "basic_auth": {key: value(reference) for key, reference in endpoint["basicAuth"].items()},
        "tls_config": {"ca_file": str(folder / "ca.crt"), "server_name": endpoint["tlsConfig"]["serverName"]},
        "relabel_configs": [{"target_label": it["targetLabel"], "replacement": it["replacement"]}
                            for it in endpoint["relabelings"]],
        "static_configs": [{"targets": targets}],
    }


def ask_prometheus(path: str) -> Json:
    try:
        with urlopen(f"http://{PROMETHEUS}/api/v1/{path}", timeout=10) as answer:
            return json.load(answer)["data"]
    except OSError:
        return {"result": [], "groups": []}


def series(query: str) -> int:
    return len(ask_prometheus(f"query?{urlencode({'query': query})}")["result"])


def rules(field: str) -> dict[str, str]:
    return {rule["name"]: rule[field] for group in ask_prometheus("rules")["groups"] for rule in group["rules"]}


def monitor(release: Release) -> None:
    folder = machine.STATE / "prometheus"
    folder.mkdir()
    (folder / "rules.yml").write_text(json.dumps(json.loads(kubectl("get", "prometheusrule/walser", "-o=json"))["spec"]))
    (folder / "prometheus.yml").write_text(json.dumps({
        "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [scrape_settings(release, folder)],
    }))
    with open(release.work / "prometheus.log", "wb") as log:
        subprocess.Popen(["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data",
                          f"--web.listen-address={PROMETHEUS}"], cwd=folder, stdout=log, stderr=log)

    release.until("three targets", lambda: series(f'up{{job="{NAMESPACE}/walser"}} == 1') == 3)
    release.until("the metrics of topics and groups",
                  lambda: series('walser_topic_size_bytes{topic="clicks"}') and series('walser_group_lag{group="by-kafka"}'))
    release.until("rules without errors", lambda: set(rules("health").values()) == {"ok"})
    for action in (["read", "orders"], ["write", "orders"], ["alter"]):
        expect_refusal("no", partial(release.walser, "acl", "test", "monitor", *action))

    release.kubelet.held.add("walser-2")
    release.container(2).signal("KILL")
    release.until("alerts for a dead node",
                  lambda: rules("state")["WalserNodeDown"] == rules("state")["WalserNotScraped"] == "pending")


def run_rendered(release: Release) -> None:
    """As Argo CD does it: without `lookup`, and with secrets that exist."""
    values = {
        "settings": SHARED_MACHINE,
        "admin": {"existingSecret": "own-admin"},
        "tls": {"authoritySecret": "own-authority"},
        "external": {"enabled": True, "type": "NodePort", "nodeHost": "{hostIP}", "nodePort": "3190{node}"},
    }
    content = authority.create(machine.STATE)
    release.password = "correct-horse"
    release.authority.write_bytes(content["tls.crt"])
    release.control.create_secret("own-authority", content)
    release.control.create_secret("own-admin", {"password": release.password.encode()})

    with step("apply rendered objects with existing secrets, and connect through node ports"):
        kubectl("apply", "--filename=-", text=render_text(values | {"replicas": 4}, "--no-hooks"))
        release.until_whole(4)
        outside = partial(release.command, server=f"{machine.HOST}:31900")
        release.walser("topic", "create", "orders", "--partitions=8", "--replication-factor=1")
        orders = [str(it) for it in range(100)]
        output_of(*outside("topic", "produce", "orders", "--key-separator=:"), text="".join(f"{it}:{it}\n" for it in orders))

    with step("scale down with removeSurplusNodes"):
        smaller = values | {"removeSurplusNodes": True}
        hook = render(smaller)["Job/walser-shrink"]
        expect("whether the hook runs before a sync", "pre-upgrade" in hook["metadata"]["annotations"]["helm.sh/hook"], True)
        kubectl("create", "--filename=-", text=json.dumps(hook))
        kubectl("wait", "--for=condition=Complete", "job/walser-shrink", "--timeout=180s")
        kubectl("apply", "--filename=-", text=render_text(smaller, "--no-hooks"))
        release.until_whole(3)
        expect("the records", sorted(output_of(*outside("topic", "consume", "orders", "--from=start")).split()), sorted(orders))
