"""Runs Nameko services in a virtual host that its test client creates, and prints the results as one JSON object.

The arguments are the URLs of the broker and of its management API.
"""

import eventlet

eventlet.monkey_patch()

import json
import sys
from typing import Any

from eventlet.queue import Queue
from nameko.containers import ServiceContainer
from nameko.events import BROADCAST, EventDispatcher, EventHandler
from nameko.exceptions import MethodNotFound, RemoteError, UnknownService
from nameko.rpc import Rpc, RpcProxy
from nameko.standalone.rpc import ClusterRpcProxy
from nameko.testing.rabbit import Client

VHOST = "nameko_test"
WAIT_SECONDS = 20
HANDLED = Queue()


class Prices:
    """Answers calls."""

    name = "prices"

    def total(self, count: int) -> int:
        """Fails for a negative count."""
        if count < 0:
            raise ValueError("a negative count")
        return 3 * count


class Orders:
    """Calls another service, and dispatches an event."""

    name = "orders"
    prices = RpcProxy("prices")
    dispatch = EventDispatcher()

    def place(self, count: int) -> Any:
        """Returns the order's total."""
        total = self.prices.total(count)
        self.dispatch("placed", total)
        return total


class Mailer:
    """Runs twice. One instance sends the mail, and both refresh their caches."""

    name = "mailer"

    def mail(self, total: int) -> None:
        """Handles an event for the pool."""
        HANDLED.put(f"mail {total}")

    def refresh(self, total: int) -> None:
        """Handles a broadcast."""
        HANDLED.put(f"refresh {total}")


# Nameko's decorators have no types, so they are applied as functions.
Rpc.decorator(Prices.total)
Rpc.decorator(Orders.place)
EventHandler.decorator("orders", "placed")(Mailer.mail)
EventHandler.decorator("orders", "placed", handler_type=BROADCAST, reliable_delivery=False)(Mailer.refresh)


def calls(config: dict[str, str]) -> dict[str, Any]:
    """The results of calls that succeed and of calls that fail."""
    with ClusterRpcProxy(config, timeout=WAIT_SECONDS) as cluster:
        found = {"nested call": cluster.orders.place(2)}
        replies = [cluster.prices.total.call_async(count) for count in range(20)]
        found["parallel calls"] = [it.result() for it in replies]

        for name, call in {"error": cluster.prices.total, "no method": cluster.prices.none, "no service": cluster.none.total}.items():
            try:
                found[name] = call(-1)
            except (RemoteError, MethodNotFound, UnknownService) as error:
                found[name] = f"{type(error).__name__}: {error}"
    return found


def main() -> None:
    """Sets up and tears down as Nameko's pytest fixtures do."""
    manager = Client(sys.argv[2])
    manager.create_vhost(VHOST)
    manager.set_vhost_permissions(VHOST, "guest", ".*", ".*", ".*")

    config = {"AMQP_URI": f"{sys.argv[1]}/{VHOST}"}
    containers = [ServiceContainer(service, config) for service in (Prices, Orders, Mailer, Mailer)]
    for container in containers:
        container.start()

    found = calls(config)
    found["events"] = sorted(HANDLED.get(timeout=WAIT_SECONDS) for _ in range(3))
    eventlet.sleep(1)
    found["further events"] = HANDLED.qsize()
    found["durable queues"] = sorted(it["name"] for it in manager.get_queues(VHOST) if it["name"].startswith("rpc-"))
    found["bindings"] = sorted(it["routing_key"] for it in manager.get_queue_bindings(VHOST, "rpc-prices"))

    for container in containers:
        container.stop()
    manager.delete_vhost(VHOST)
    print(json.dumps(found))


if __name__ == "__main__":
    main()
