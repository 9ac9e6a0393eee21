"""The Helm chart without a cluster: its lints, its refusals, and a broker that starts with what it renders."""

import base64
import json
import re
import shutil
import subprocess
import tomllib

import pytest

from harness import install
from harness.lab import until
from packages.containers import manifests
from packages.guide.protocols import OWN_NETWORK
from packages.helm import authority, chart
from packages.helm.chart import CHART, Refused, render

CLIENTS = chart.YAML
pytestmark = [pytest.mark.ci, pytest.mark.micromamba]

ALERTS = install.ROOT / "packaging" / "alerts.json"
OUTSIDE = {"enabled": True, "host": "walser.example", "nodeHost": "walser-{node}.example"}
EVERYTHING = {
    "protocols": {"amqpManagement": True, "amqpMetrics": True, "rocketmq": False},
    "settings": {"log.retention.ms": 86_400_000_000, "auto.create.topics.enable": False},
    "tls": {"certManager": {"issuerRef": {"name": "company"}}, "extraHosts": ["10.0.0.1"]},
    "external": OUTSIDE,
    "zones": {"enabled": True, "podsHaveLabel": True},
    "s3": {"endpoint": "http://127.0.0.1:9000", "region": "eu-west-1", "existingSecret": "s3"},
    "tieredStorage": {"url": "s3://bucket/tiers"},
    "backup": {"url": "s3://bucket/backups"},
    "monitoring": {"enabled": True, "labels": {"release": "prometheus"}},
}
REFUSALS = {
    "unknown-key": ({"replica": 5}, "'replica' not allowed"),
    "unknown-protocol": ({"protocols": {"xmpp": True}}, "'xmpp' not allowed"),
    "no-nodes": ({"replicas": 0}, "/replicas"),
    "two-nodes": ({"replicas": 2}, "set replicas to 1, or to 3 or more"),
    "size-without-unit": ({"storage": {"size": "20"}}, "/storage/size"),
    "unknown-phase": ({"tls": {"replaceAuthority": "now"}}, "/tls/replaceAuthority"),
    "phase-without-lookup": ({"tls": {"replaceAuthority": "trust"}}, "renders with lookup"),
    "phase-of-own-secret": ({"tls": {"replaceAuthority": "trust", "authoritySecret": "own"}}, "only the chart's own authority"),
    "two-sources": ({"tls": {"authoritySecret": "one", "certificateSecret": "two"}}, "choose one of"),
    "trust-without-certificate": ({"tls": {"trustSecret": "both"}}, "tls.trustSecret needs"),
    "decided-setting": ({"settings": {"listeners": "PLAINTEXT://:9092"}}, "which the chart decides"),
    "admin-without-rights": ({"settings": {"super.users": "User:me"}}, "begin super.users with User:admin"),
    "no-outside-host": ({"external": {"enabled": True}}, "needs external.nodeHost"),
    "one-outside-address": ({"external": OUTSIDE | {"nodeHost": "walser.example"}}, "an address of its own"),
    "one-node-port": ({"external": OUTSIDE | {"type": "NodePort"}}, "a port of its own"),
    "ranges-for-node-ports": ({"external": OUTSIDE | {"type": "NodePort", "nodePort": "3190{node}", "sourceRanges": ["10.0.0.0/8"]}},
                              "only with load balancers"),
    "port-too-high": ({"replicas": 11, "external": OUTSIDE | {"nodePort": "3190{node}"}}, "above 65535"),
    "zones-without-label": ({"zones": {"enabled": True}}, "Kubernetes 1.35"),
    "backup-into-folder": ({"backup": {"url": "/backups"}}, "/backup/url"),
    "keeps-no-backup": ({"backup": {"url": "s3://bucket", "keep": {"daily": 0, "weekly": 0}}}, "keeps no backup"),
}


def template_of(objects):
    return objects["StatefulSet/walser"]["spec"]["template"]


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["default", "everything"])
def test_lint(values):
    printed = chart.output_of(chart.helm_program(), "lint", "--strict", CHART, "--values=-", text=json.dumps(values))
    assert "0 chart(s) failed" in printed


@pytest.mark.parametrize("name", REFUSALS)
def test_refusal(name):
    values, words = REFUSALS[name]
    with pytest.raises(Refused, match=re.escape(words)):
        render(values, "--kube-version=1.34.0")


def test_a_rolling_restart_from_an_old_release_is_refused(tmp_path):
    copy = shutil.copytree(CHART, tmp_path / "chart")

    def upgrade(values, running, annotations):
        current = {"metadata": {"annotations": annotations}, "spec": {"replicas": 0}, "status": {"replicas": running}}
        check = f'{{{{ include "walser.requireStop" (list . (fromJson `{json.dumps(current)}`)) }}}}'
        (copy / "templates" / "probe.yaml").write_text(check)
        chart.output_of(chart.helm_program(), "template", "walser", copy, "--values=-", text=json.dumps(values))

    with pytest.raises(Refused, match="kubectl scale statefulset walser --replicas=0"):
        upgrade({}, 3, {})
    upgrade({}, 0, {})
    upgrade({}, 3, render({})["StatefulSet/walser"]["metadata"]["annotations"])

    old_image = {"image": {"tag": "1.0.0"}}
    upgrade(old_image, 3, {})
    assert "annotations" not in render(old_image)["StatefulSet/walser"]["metadata"]


def test_the_chart_has_the_version_of_the_broker():
    version = tomllib.loads((install.ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f'\nversion: {version}\nappVersion: "{version}"\n' in (CHART / "Chart.yaml").read_text()


def test_the_alerts_are_the_packaged_ones_for_one_job():
    assert (CHART / "files" / "alerts.json").read_text() == ALERTS.read_text(), "copy packaging/alerts.json into the chart's files"

    rendered = render({"monitoring": {"enabled": True}})["PrometheusRule/walser"]["spec"]["groups"][0]["rules"]
    for rule in rendered:
        assert not re.search(r'walser_\w+\b(?!\{job="shop/walser")', rule["expr"])
        rule["expr"] = rule["expr"].replace('{job="shop/walser"}', "").replace('job="shop/walser",', "")
    assert rendered == json.loads(ALERTS.read_text())["groups"][0]["rules"]


def test_existing_secrets_leave_nothing_random():
    existing = {part: EVERYTHING.get(part, {}) | {"existingSecret": part.lower()}
                for part in ("admin", "backup", "monitoring", "tieredStorage")}
    values = EVERYTHING | existing | {"tls": {"authoritySecret": "authority"}}
    objects = render(values)
    assert objects == render(values)
    assert [it for it in objects if it.startswith("Secret/")] == []


def test_a_host_may_end_with_a_colon():
    arguments = template_of(render({"tls": {"extraHosts": ["fd00::"]}}))["spec"]["containers"][0]["args"]
    assert any(re.fullmatch(r"--set=ssl\.certificate\.hosts=.*,fd00::", it) for it in arguments)


def test_prometheus_gets_the_authority_without_its_key():
    [endpoint] = render({"monitoring": {"enabled": True}})["PodMonitor/walser"]["spec"]["podMetricsEndpoints"]
    assert endpoint["tlsConfig"]["ca"] == {"configMap": {"name": "walser-ca", "key": "ca.crt"}}


def secret_of(pod, path):
    [mount] = [it["name"] for it in pod["containers"][0]["volumeMounts"] if path.startswith(it["mountPath"] + "/")]
    return next(it["secret"]["secretName"] for it in pod["volumes"] if it["name"] == mount)


def test_nodes_and_jobs_trust_the_given_authorities():
    objects = render(EVERYTHING | {"tls": EVERYTHING["tls"] | {"trustSecret": "both"},
                                   "s3": {"caSecret": "store", "addressing": "path"},
                                   "backup": EVERYTHING["backup"] | {"extraEnv": [{"name": "HTTPS_PROXY", "value": "proxy"}]}})
    job = objects["CronJob/walser-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    for pod in (template_of(objects)["spec"], job):
        variables = {it["name"]: it.get("value") for it in pod["containers"][0]["env"]}
        assert secret_of(pod, variables["WALSER_CA"]) == "both"
        assert secret_of(pod, variables["WALSER_REMOTE_STORAGE_CA_FILE"]) == "store"
        assert variables["WALSER_REMOTE_STORAGE_ADDRESSING"] == "path"
        assert ("HTTPS_PROXY" in variables) == (pod is job)


def test_scaling_restarts_no_pod():
    assert template_of(render(EVERYTHING)) == template_of(render(EVERYTHING | {"replicas": 5}))


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["default", "everything"])
def test_the_broker_starts_and_listens_on_the_rendered_ports(values, binary, work, cleanup):
    objects = render(values | {"replicas": 1})
    secrets = {it["metadata"]["name"]: {key: base64.b64decode(value) for key, value in it["data"].items()}
               for it in objects.values() if it["kind"] == "Secret"}
    secrets["s3"] = {"AWS_ACCESS_KEY_ID": b"id", "AWS_SECRET_ACCESS_KEY": b"key"}
    if certificate := objects.get("Certificate/walser"):
        secrets[certificate["spec"]["secretName"]] = authority.issue(work, certificate["spec"])

    spec = template_of(objects)["spec"]
    [container] = spec["containers"]
    labels = {"apps.kubernetes.io/pod-index": "0", "topology.kubernetes.io/zone": "east"}
    pod = {"metadata": {"name": "walser-0", "labels": labels}, "status": {"hostIP": "127.0.0.1"}}
    variables = dict(it.split("=") for it in manifests.image("ENV").split())
    variables |= chart.variables_of(pod, container, secrets.__getitem__)
    arguments = [chart.expand(it, variables) for it in container["args"]]

    sources = {it["name"]: it["secret"] for it in spec["volumes"] if "secret" in it}
    for mount in container["volumeMounts"]:
        folder = work / mount["name"]
        folder.mkdir()
        arguments = [it.replace(f"={mount['mountPath']}", f"={folder}") for it in arguments]
        if source := sources.get(mount["name"]):
            for item in source["items"]:
                (folder / item["path"]).write_bytes(secrets[source["secretName"]][item["key"]])

    install.need("ip", "iproute2")
    log = work / "log"
    command = [*OWN_NETWORK, "env", "-i", *(f"{name}={value}" for name, value in variables.items()), binary, *arguments]
    with log.open("wb") as file:
        broker = cleanup.enter_context(subprocess.Popen(command, stdout=file, stderr=file))
    cleanup.callback(broker.kill)
    until("the broker's start", lambda: "\nnext " in log.read_text() or broker.poll() is not None)

    printed = log.read_text()
    assert broker.poll() is None, printed
    assert "lacks encryption" not in printed and "no effect" not in printed
    listening = {int(it) for it in re.findall(r"(?:0\.0\.0\.0|https://localhost):(\d+)", printed)}
    assert listening == {it["containerPort"] for it in container["ports"]}
