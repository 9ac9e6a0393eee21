"""Kubernetes' own API server, controllers, scheduler and kube-proxy, with etcd. All of them listen on loopback."""

import base64
import json
import os
import secrets
import ssl
import subprocess
from contextlib import suppress
from functools import cache
from pathlib import Path
from urllib.request import Request, urlopen

from harness.lab import from_conda, until
from packages.helm.chart import NAMESPACE, Json, output_of
from packages.helm.machine import HOST, POD_NETWORK, STATE

VERSION = "1.34.3"
SERVER = "https://127.0.0.1:6443"
# The controller of the nodes' health is missing, because the stand-in for the kubelet sends no heartbeats.
CONTROLLERS = ("statefulset,job,cronjob,endpointslice,garbagecollector,disruption,serviceaccount,pvc-protection,"
               "persistentvolume-binder")
ZONES = ["east", "north", "west"]
CORE = f"/api/v1/namespaces/{NAMESPACE}"


@cache
def programs() -> dict[str, Path]:
    """Installs the programs, and returns them by name."""
    pins = ["etcd=3.4.16", *(f"kubernetes-{part}={VERSION}" for part in ("client", "node", "server"))]
    return {it.name: it for pin in pins for it in (from_conda(pin) / "bin").iterdir()}


class ControlPlane:
    """A cluster with a node in each zone, and a namespace that admits only restricted pods."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.token = secrets.token_hex()
        self.processes: list[subprocess.Popen[bytes]] = []
        self.certificate = STATE / "apiserver" / "apiserver.crt"
        configuration = self.write_configuration()

        self.start_server()
        until("the API server's certificate", self.certificate.exists, 120)
        until("the API server", self.is_ready, 180)
        self.tls = ssl.create_default_context(cafile=self.certificate)

        common = [f"--kubeconfig={configuration}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *common)
        # With zeros, it leaves the kernel's settings for connection tracking alone.
        self.start("kube-proxy", f"--kubeconfig={configuration}", f"--hostname-override={ZONES[0]}",
                   f"--cluster-cidr={POD_NETWORK}",
                   "--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0",
                   "--oom-score-adj=0", "--healthz-bind-address=127.0.0.1:10256")

        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        for zone in ZONES:
            self.add_node(zone)

    def write_configuration(self) -> Path:
        path = STATE / "kubeconfig"
        path.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "check",
            "clusters": [{"name": "check", "cluster": {"server": SERVER, "certificate-authority": str(self.certificate)}}],
            "users": [{"name": "check", "user": {"token": self.token}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "check", "namespace": NAMESPACE}}],
        }))
        path.chmod(0o600)
        os.environ |= {"KUBECONFIG": str(path), "KUBECACHEDIR": str(STATE / "cache"), "HELM_CACHE_HOME": str(STATE / "cache")}
        return path

    def start_server(self) -> None:
        key = STATE / "accounts.key"
        output_of("openssl", "genrsa", "-out", key, "2048")
        (STATE / "tokens.csv").write_text(f"{self.token},check,check,system:masters\n")
        self.start("etcd", f"--data-dir={STATE}/etcd")
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
                   f"--advertise-address={HOST}", "--endpoint-reconciler-type=none",
                   f"--cert-dir={self.certificate.parent}", f"--token-auth-file={STATE}/tokens.csv",
                   "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16", "--service-account-issuer=check",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
                   "--disable-admission-plugins=TaintNodesByCondition", "--feature-gates=PodTopologyLabelsAdmission=true")

    def start(self, name: str, *options: str) -> None:
        with open(self.logs / f"{name}.log", "wb") as log:
            self.processes.append(subprocess.Popen([programs()[name], *options], stdout=log, stderr=log))

    def is_ready(self) -> bool:
        with suppress(OSError):
            request = Request(f"{SERVER}/readyz", headers={"Authorization": f"Bearer {self.token}"})
            urlopen(request, timeout=10, context=ssl.create_default_context(cafile=self.certificate)).close()
            return True
        return False

    def add_node(self, zone: str) -> None:
        room = {"cpu": "16", "memory": "64Gi", "pods": "100"}
        self.call("POST", "/api/v1/nodes", {
            "metadata": {"name": zone, "labels": {"kubernetes.io/hostname": zone, "topology.kubernetes.io/zone": zone}},
            "status": {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}],
                       "addresses": [{"type": "InternalIP", "address": HOST}]},
        })

    def call(self, method: str, path: str, body: Json = None) -> Json:
        """Raises `HTTPError`. A patch merges lists by their keys."""
        content = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        request = Request(SERVER + path, None if body is None else json.dumps(body).encode(), method=method,
                          headers={"Authorization": f"Bearer {self.token}", "Content-Type": content})
        with urlopen(request, timeout=60, context=self.tls) as answer:
            return json.load(answer)

    def items(self, kind: str) -> list[Json]:
        return list(self.call("GET", f"{CORE}/{kind}")["items"])

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: base64.b64decode(value or "") for key, value in self.call("GET", f"{CORE}/secrets/{name}")["data"].items()}

    def create_secret(self, name: str, content: dict[str, bytes]) -> None:
        data = {key: base64.b64encode(value).decode() for key, value in content.items()}
        self.call("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "data": data})

    def define(self, group: str, kind: str) -> None:
        """Lets the server store the objects of an operator that does not run here. It does not check their fields."""
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
        })
        kubectl("wait", "--for=condition=Established", f"crd/{plural}.{group}")


def kubectl(*words: str, text: str = "") -> str:
    return output_of(programs()["kubectl"], *words, text=text)
