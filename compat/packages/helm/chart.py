"""Renders the chart without a cluster, and says what a container of it would be started with."""

import json
import re
import subprocess
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

from harness import environments, install
from harness.lab import from_conda

CHART = install.ROOT / "packaging" / "helm" / "walser"
NAMESPACE = "shop"
# `render` needs this environment.
YAML = environments.of("packages/containers", "containers")
# An object of Kubernetes' API, or a part of one.
Json = Any


class Refused(RuntimeError):
    """A program has failed, and has printed this."""


@cache
def helm_program() -> Path:
    return Path(from_conda("kubernetes-helm=4.2.0")) / "bin" / "helm"


def output_of(*command: str | Path, text: str = "") -> str:
    """Runs a program with `text` as its input."""
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        refusal = Refused(done.stdout + done.stderr)
        refusal.add_note(" ".join(map(str, command)))
        raise refusal
    return done.stdout


def render_text(values: Json, *options: str) -> str:
    return output_of(helm_program(), "template", "walser", CHART, f"--namespace={NAMESPACE}", "--values=-", *options,
                     text=json.dumps(values))


def render(values: Json, *options: str) -> dict[str, Json]:
    """The objects of the release `walser` by `KIND/NAME`."""
    import yaml

    documents = yaml.safe_load_all(render_text(values, *options))
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in documents if it}


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces each `$(NAME)` that is known, as Kubernetes does in arguments and variables."""
    return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)


def field_of(pod: Json, path: str) -> str:
    """What a `fieldRef` gives. A missing label is empty."""
    if label := re.fullmatch(r"metadata\.labels\['(.+)'\]", path):
        return str(pod["metadata"]["labels"].get(label[1], ""))
    part, name = path.split(".")
    return str(pod[part][name])


def variables_of(pod: Json, container: Json, secret: Callable[[str], dict[str, bytes]]) -> dict[str, str]:
    """A container's environment. `secret` returns the content of a secret."""
    variables: dict[str, str] = {}
    for entry in container.get("env", ()):
        source = entry.get("valueFrom", {})
        if reference := source.get("secretKeyRef"):
            value = secret(reference["name"])[reference["key"]].decode()
        elif reference := source.get("fieldRef"):
            value = field_of(pod, reference["fieldPath"])
        else:
            value = expand(entry.get("value", ""), variables)
        variables[entry["name"]] = value
    return variables
