"""Stands in for the kubelets of all nodes, and for a cloud that provides volumes and load balancers.

Each pod has a thread. It runs the containers, restarts them, probes readiness, refreshes secrets, and stops the pod with its
hook and its grace period. It sends no liveness probes.
"""

import itertools
import os
import ssl
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.request import urlopen

from packages.helm.chart import NAMESPACE, Json, variables_of
from packages.helm.container import Container
from packages.helm.control import CORE, ControlPlane
from packages.helm.machine import HOST, STATE, PodNetwork
from packages.helm.names import Names

LOOK_SECONDS = 0.5
RESTART_SECONDS = 2
# As a kubelet's probes, these do not check the certificate.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname = False
PROBE_TLS.verify_mode = ssl.CERT_NONE


class Stop(NamedTuple):
    """How the container of a deleted pod has ended."""

    pod: str
    # What its hook has printed.
    hook: str
    exit_code: int
    # The other nodes that were not ready when it got SIGTERM.
    unready: list[str]


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Kubelet:
    """Follows the API server until the run ends. The folders of volume claims are in `disks`."""

    def __init__(self, control: ControlPlane, disks: Path) -> None:
        self.control = control
        self.disks = disks
        self.names = Names()
        self.pods: dict[str, Pod] = {}
        self.stops: list[Stop] = []
        # Pods whose containers may not start, as if their machine were broken.
        self.held: set[str] = set()
        self.failures: list[str] = []
        self.balancers = (f"10.89.0.{it}" for it in itertools.count(1))
        self.spawn(self.follow)

    def spawn(self, work: Callable[[], None]) -> None:
        def guarded() -> None:
            try:
                work()
            except Exception:
                self.failures.append(traceback.format_exc())
                raise

        threading.Thread(target=guarded, daemon=True).start()

    def nodes(self) -> dict[str, Pod]:
        """The pods of Walser's nodes that still exist, by name."""
        return {it.name: it for it in list(self.pods.values()) if it.is_node and not it.is_gone}

    def follow(self) -> None:
        while True:
            services = self.control.items("services")
            slices = self.control.call("GET", f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]
            self.names.update(services, slices)
            self.provide_balancers(services)
            self.provide_volumes()

            for manifest in self.control.items("pods"):
                uid = manifest["metadata"]["uid"]
                if uid not in self.pods and manifest["spec"].get("nodeName"):
                    self.pods[uid] = Pod(self, manifest)
                    self.spawn(self.pods[uid].live)
                if uid in self.pods and "deletionTimestamp" in manifest["metadata"]:
                    self.pods[uid].deleted.set()
            time.sleep(LOOK_SECONDS)

    def provide_balancers(self, services: list[Json]) -> None:
        for service in services:
            if service["spec"]["type"] == "LoadBalancer" and not service["status"]["loadBalancer"]:
                status = {"loadBalancer": {"ingress": [{"ip": next(self.balancers)}]}}
                self.control.call("PATCH", f"{CORE}/services/{service['metadata']['name']}/status", {"status": status})

    def provide_volumes(self) -> None:
        for claim in self.control.items("persistentvolumeclaims"):
            uid = claim["metadata"]["uid"]
            if not (self.disks / uid).exists():
                (self.disks / uid / "lost+found").mkdir(parents=True)
                self.control.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": {
                    "capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"],
                    "hostPath": {"path": str(self.disks / uid)},
                    "claimRef": {"namespace": NAMESPACE, "name": claim["metadata"]["name"], "uid": uid}}})


class Pod:
    """A pod with one container, and perhaps init containers."""

    def __init__(self, kubelet: Kubelet, manifest: Json) -> None:
        self.kubelet = kubelet
        self.control = kubelet.control
        self.manifest = manifest
        self.name: str = manifest["metadata"]["name"]
        [self.spec] = manifest["spec"]["containers"]
        self.is_node = manifest["spec"]["restartPolicy"] == "Always"
        self.folder = STATE / "pods" / manifest["metadata"]["uid"]
        self.log = self.control.logs / f"{self.name}.log"
        self.network = PodNetwork()
        self.container: Container | None = None
        self.deleted = threading.Event()
        self.is_ready = False
        self.is_gone = False
        self.restarts = 0
        manifest["status"] |= {"hostIP": HOST, "podIP": self.network.address}

    def live(self) -> None:
        self.report("Pending")
        if self.is_node:
            self.serve()
            self.stop()
        else:
            codes = (self.start(it).process.wait() for it in [*self.manifest["spec"].get("initContainers", ()), self.spec])
            self.report("Failed" if any(codes) else "Succeeded")
            self.deleted.wait()

        self.network.remove()
        self.is_gone = True
        self.change("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.manifest["metadata"]["uid"]}})

    def change(self, method: str, part: str, body: Json) -> None:
        try:
            self.control.call(method, f"{CORE}/pods/{self.name}{part}", body)
        except HTTPError as error:
            # The API server deletes a finished pod by itself.
            if error.code not in (404, 409):
                raise

    def report(self, phase: str) -> None:
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now()}
        self.change("PATCH", "/status", {"status": {"phase": phase, "hostIP": HOST, "podIP": self.network.address,
                                                    "podIPs": [{"ip": self.network.address}], "conditions": [ready]}})

    def set_ready(self, is_ready: bool) -> None:
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            self.report("Running")

    def start(self, spec: Json) -> Container:
        variables = variables_of(self.manifest, spec, self.control.secret)
        return Container(self.manifest, spec, network=self.network.path, variables=variables, volumes=self.volumes(), log=self.log)

    def volumes(self) -> dict[str, Path]:
        """Makes or refreshes the folders."""
        folders = {}
        group = self.manifest["spec"]["securityContext"]["fsGroup"]
        for volume in self.manifest["spec"]["volumes"]:
            folder = self.folder / volume["name"]
            if claim := volume.get("persistentVolumeClaim"):
                found = self.control.call("GET", f"{CORE}/persistentvolumeclaims/{claim['claimName']}")
                folder = self.kubelet.disks / found["metadata"]["uid"]
            folder.mkdir(parents=True, exist_ok=True)
            os.chown(folder, 0, group)
            folder.chmod(0o2775)
            if "secret" in volume:
                self.project(volume["secret"], folder)
            folders[volume["name"]] = folder
        return folders

    def project(self, source: Json, folder: Path) -> None:
        """As in Kubernetes, one link switches all files of a secret at once."""
        content = self.control.secret(source["secretName"])
        files = {it["path"]: content[it["key"]] for it in source["items"]} if "items" in source else content
        if all((folder / name).exists() and (folder / name).read_bytes() == data for name, data in files.items()):
            return

        version = folder / f"..{time.time_ns()}"
        version.mkdir()
        for name, data in files.items():
            (version / name).write_bytes(data)
            (version / name).chmod(source["defaultMode"])
            if not (folder / name).is_symlink():
                (folder / name).symlink_to(f"..data/{name}")
        (folder / "..next").symlink_to(version.name)
        (folder / "..next").rename(folder / "..data")

    def probe(self, kind: str, path: str = "") -> bool:
        """`path` replaces that of the manifest."""
        probe = self.spec[f"{kind}Probe"]
        get = probe["httpGet"]
        port = next(it["containerPort"] for it in self.spec["ports"] if it["name"] == get["port"])
        with suppress(OSError):
            urlopen(f"{get['scheme']}://{self.network.address}:{port}{path or get['path']}", timeout=probe["timeoutSeconds"],
                    context=PROBE_TLS).close()
            return True
        return False

    def serve(self) -> None:
        while not self.deleted.is_set():
            if self.name not in self.kubelet.held:
                self.container = self.start(self.spec)
                self.report("Running")
                self.watch(self.container)
                if self.container.is_running():
                    return
                self.restarts += 1
                self.set_ready(False)
            self.deleted.wait(RESTART_SECONDS)

    def watch(self, container: Container) -> None:
        """Returns when the container ends or the pod is deleted."""
        readiness = self.spec["readinessProbe"]
        has_started = False
        failures = 0
        while not self.deleted.wait(readiness["periodSeconds"]) and container.is_running():
            # Helm deletes a hook's secret before it creates it again. A kubelet keeps the old files meanwhile.
            with suppress(HTTPError):
                self.volumes()
            has_started = has_started or self.probe("startup")
            if not has_started:
                continue

            failures = 0 if self.probe("readiness") else failures + 1
            if failures == 0 or failures >= readiness["failureThreshold"]:
                self.set_ready(failures == 0)

    def stop(self) -> None:
        if self.container and self.container.is_running():
            grace = threading.Timer(self.manifest["spec"]["terminationGracePeriodSeconds"], self.container.signal, ["KILL"])
            grace.daemon = True
            grace.start()
            printed = ""
            if hook := self.spec.get("lifecycle", {}).get("preStop"):
                command = self.container.command(*hook["exec"]["command"])
                printed = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout

            unready = [name for name, pod in self.kubelet.nodes().items() if pod is not self and not pod.is_ready]
            self.is_ready = False
            self.container.signal("TERM")
            self.kubelet.stops.append(Stop(self.name, printed.strip(), self.container.process.wait(), unready))
            grace.cancel()
        self.is_ready = False
