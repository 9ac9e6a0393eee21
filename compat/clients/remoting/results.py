"""Saves the results of a complete run in docs/results/rocketmq-remoting.json."""

from clients.remoting.builds import CLIENTS
from clients.remoting.plan import OUTCOMES, PARTS
from clients.remoting.scene import SCENARIOS
from harness.results import outcome, publish


def write() -> None:
    """Takes the outcomes of `plan`."""
    rows = [outcome(OUTCOMES.found, f"{key} {name}", f"{client.name} {client.version}", str(it.check.__doc__), group=title, name=name)
            for module, title in PARTS.items() for name, it in SCENARIOS.items() if it.check.__module__ == module.__name__
            for key, client in CLIENTS.items()]
    publish("rocketmq-remoting", rows, peer="Apache RocketMQ 5.5.0")
