"""Node-RED over MQTT 5. It hands a message to a node only if the message has that node's subscription identifier alone."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

from clients.mqtt.lab import HERE, Lab, Scene, until
from harness import brokers, install
from harness.cache import Tool
from harness.lab import expect

MANIFEST = HERE / "node-red.json"
FILTERS = {"states": "home/+/state", "all": "home/#"}


def install_node_red(directory: Path) -> None:
    """From npm."""
    install.need("npm", "npm")
    shutil.copy(MANIFEST, directory / "package.json")
    install.run("Node-RED", ["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"], cwd=directory)


def flow(port: int, folder: Path) -> list[dict[str, Any]]:
    """For each filter, a node that subscribes and one that appends the payloads to a file."""
    nodes: list[dict[str, Any]] = [
        {"id": "tab", "type": "tab"},
        {"id": "broker", "type": "mqtt-broker", "broker": "127.0.0.1", "port": port, "protocolVersion": 5, "cleansession": True},
    ]
    for name, pattern in FILTERS.items():
        nodes += [
            {"id": name, "z": "tab", "type": "mqtt in", "broker": "broker", "topic": pattern, "qos": "1", "datatype": "utf8",
             "wires": [[f"{name}-file"]]},
            {"id": f"{name}-file", "z": "tab", "type": "file", "filename": str(folder / name), "filenameType": "str",
             "appendNewline": True, "overwriteFile": "false", "wires": []},
        ]
    return nodes


def overlapping_filters(lab: Lab) -> None:
    """Each of two nodes gets each message once."""
    def lines(name: str) -> list[str]:
        return (folder / name).read_text().split() if (folder / name).exists() else []

    def have_all(payload: str) -> bool:
        scene.publish(payload.encode(), name="home/lamp/state")
        return all(payload in lines(it) for it in FILTERS)

    program = Path(Tool("node-red", [MANIFEST], install_node_red).ready()) / "node_modules" / "node-red" / "red.js"
    lab.start()
    folder = lab.work / "node-red"
    folder.mkdir()
    (folder / "flows.json").write_text(json.dumps(flow(lab.ports[-1], folder)))
    command = ["node", str(program), f"--userDir={folder}", f"--port={brokers.free_port()}", "--no-telemetry", "-D", "uiHost=127.0.0.1",
               "-D", "httpAdminRoot=false", "flows.json"]
    process = lab.cleanup.enter_context(subprocess.Popen(command, stdout=lab.cleanup.enter_context((folder / "log").open("wb"))))
    lab.cleanup.callback(process.kill)

    scene = Scene("node-red", lab.ports[:1], 5, lab.cleanup)
    until("a message for both nodes", lambda: have_all("probe"), 60)
    numbers = [str(it) for it in range(100)]
    for number in numbers:
        scene.publish(number.encode(), name="home/lamp/state")
    until("the last message", lambda: have_all("end"))
    for name in FILTERS:
        expect(f"the messages of the node {name}", [it for it in lines(name) if it.isdigit()], numbers)
