"""Saves the results of a complete run in docs/results/mqtt.json."""

from clients.mqtt import statements
from clients.mqtt.apps import CLIENTS
from clients.mqtt.lab import HERE, MOSQUITTO_PIN
from harness.results import outcome, publish
from harness.suite import pinned

# The title of each client, the file that pins its version, and the text before that.
PINS = {
    "python": ("Paho for Python", "requirements.txt", "paho-mqtt"),
    "node": ("MQTT.js", "node/package.json", '"mqtt"'),
    "java": ("Paho for Java", "java/pom.xml", "client.mqttv3"),
    "go": ("Paho for Go", "go/go.mod", "paho.mqtt.golang"),
    "hivemq": ("HiveMQ's client", "java/pom.xml", "hivemq-mqtt-client"),
}
VERSIONS = {4: "3.1.1", 5: "5"}


def write(found: dict[tuple[str, int], str]) -> None:
    """Takes the outcomes by check and number of nodes."""
    peer, rows = MOSQUITTO_PIN.partition("=")[2], []
    for client, (title, path, before) in PINS.items():
        name = f"{title} {pinned(HERE / path, before)} (MQTT {', '.join(VERSIONS[it] for it in CLIENTS[client][0])})"
        checks = {f"{client}-tcp": "exchange over TCP", f"{client}-ws": "exchange over WebSocket", f"failover-{client}": "failover"}
        rows += [outcome(found, key, name, check) for key, check in checks.items()]
    rows.append(outcome(found, "tools", f"mosquitto_pub and mosquitto_sub {peer} (MQTT 3.1, 3.1.1, 5)", "a session over TCP"))
    rows += [outcome(found, f"{it.check.__name__}-{it.version}", f"Single packets of MQTT {VERSIONS[it.version]}", str(it.check.__doc__),
                     statements=", ".join(it.statements)) for it in statements.ALL]
    publish("mqtt", rows, peer=f"Mosquitto {peer}")
