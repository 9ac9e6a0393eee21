"""Reads the Dockerfile, the Compose file and the StatefulSet, and says what an engine would start."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from harness import install

PACKAGING = install.ROOT / "packaging"
NAMESPACE = "shop"
TO_JSON = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))))"


class Container(NamedTuple):
    """One node."""

    # The name by which others find it.
    host: str
    command: list[str]
    variables: dict[str, str]
    # A command that tells whether it is healthy, or the ports and paths of its probes.
    check: list[str]
    probes: list[tuple[int, str]]


def load(name: str) -> Any:
    """The documents of a YAML file."""
    python = install.python_tool("containers", Path(__file__).with_name("requirements.txt")).ready() / "bin" / "python"
    return json.loads(subprocess.check_output([python, "-c", TO_JSON], input=(PACKAGING / name).read_bytes()))


def image(word: str) -> str:
    """The rest of a line of the Dockerfile."""
    lines = (PACKAGING / "Dockerfile").read_text().replace("\\\n", " ").splitlines()
    return next(line.removeprefix(word) for line in lines if line.startswith(word + " ")).strip()


def _container(host: str, arguments: list[str] | None, variables: dict[str, str]) -> Container:
    of_image = {name: value for name, _, value in (word.partition("=") for word in image("ENV").split())}
    return Container(host, json.loads(image("ENTRYPOINT")) + (arguments or json.loads(image("CMD"))), of_image | variables, [], [])


def compose(documents: Any) -> list[Container]:
    """The services."""
    return [_container(name, service.get("command"), service["environment"])._replace(check=service["healthcheck"]["test"][1:])
            for name, service in documents[0]["services"].items()]


def pods(documents: Any, more: int) -> list[Container]:
    """The pods of the StatefulSet, if it is scaled up by `more`."""
    stateful = next(document for document in documents if document["kind"] == "StatefulSet")
    spec, = stateful["spec"]["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in spec["ports"]}
    gets = [spec[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    found = []
    for index in range(stateful["spec"]["replicas"] + more):
        name = f"{stateful['metadata']['name']}-{index}"
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE,
                  "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
        variables: dict[str, str] = {}
        for entry in spec["env"]:
            value = entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            for known in re.findall(r"\$\((\w+)\)", value):
                value = value.replace(f"$({known})", variables[known])
            variables[entry["name"]] = value
        pod = _container(f"{name}.{stateful['spec']['serviceName']}.{NAMESPACE}.svc", spec.get("args"), variables)
        found.append(pod._replace(probes=[(ports[get["port"]], get["path"]) for get in gets]))
    return found
