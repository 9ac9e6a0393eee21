"""What monitors read: message totals and rates, nodes, alarms, channels, listeners, health checks, pages and columns."""

import re
import time
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from pika.exceptions import UnroutableError

from harness.lab import expect, until
from peers.from_rabbitmq.api import Step, field
from peers.from_rabbitmq.comparing import Table, across_nodes, answers, catch_up, on_rabbitmq, side_by_side
from peers.from_rabbitmq.servers import Lab, Server, close, compare, send, take


def stats(counters: str) -> str:
    """The paths of some counters in `message_stats`, and the types of their rates."""
    return " ".join(f"message_stats.{it} message_stats.{it}_details.rate?" for it in counters.split())


DELIVERIES = "deliver deliver_no_ack get get_no_ack deliver_get redeliver ack"
ALL_COUNTERS = stats(f"publish confirm return_unroutable drop_unroutable get_empty {DELIVERIES}")
DEPTHS = "messages messages_ready messages_unacknowledged"
CHANNEL = ("number vhost user state node? name? confirm transactional consumer_count prefetch_count messages_unacknowledged "
           "connection_details.name? connection_details.peer_host connection_details.peer_port?")
CONNECTION = ("vhost user state type protocol channels ssl auth_mechanism timeout frame_max user_provided_name node? host port? "
              "peer_host peer_port? connected_at? recv_oct? send_oct?")
PAGE = "total_count filtered_count item_count page page_size page_count"
FIGURES: list[Step] = [
    ("GET overview", None, f"{ALL_COUNTERS} " + " ".join(f"queue_totals.{it}" for it in DEPTHS.split())),
    ("GET overview", None, "object_totals.connections object_totals.channels object_totals.consumers object_totals.queues"),
    ("GET vhosts/shop", None, f"{ALL_COUNTERS} {DEPTHS}"),
    ("GET queues/shop/orders", None, f"{stats(f'publish {DELIVERIES}')} {DEPTHS} consumers state"),
    ("GET queues/shop/orders", None, "consumer_details.consumer_tag consumer_details.channel_details.number"),
    ("GET queues/shop/audit", None, f"{stats('publish deliver_no_ack deliver_get')} {DEPTHS}"),
    ("GET queues?page=1&name=orders", None, "items.message_stats.publish items.message_stats.ack"),
    ("GET exchanges/shop/sales", None, stats("publish_in publish_out")),
    ("GET exchanges/shop?page=1&name=sales", None, "items.message_stats.publish_in items.message_stats.publish_out"),
    ("GET connections", None, CONNECTION), ("GET vhosts/shop/connections", None, CONNECTION),
    ("GET channels", None, CHANNEL), ("GET vhosts/shop/channels", None, CHANNEL),
    ("GET vhosts/%2F/connections", None, "vhost"), ("GET vhosts/%2F/channels", None, "vhost"),
    ("GET consumers/shop", None, "consumer_tag ack_required active exclusive channel_details.number channel_details.user"),
    *((f"GET {it}", None, "error") for it in ("vhosts/none/connections", "vhosts/none/channels", "channels/none", "connections/none",
                                              "nodes/none@none", "nodes/none@none/memory")),
]
HEALTH: list[Step] = [
    *((f"GET health/checks/{it}", None, "status error") for it in (
        "alarms", "local-alarms", "virtual-hosts", "is-in-service", "ready-to-serve-clients", "below-node-connection-limit",
        "metadata-store/initialized", "metadata-store/initialized/with-data", "port-listener/x", "protocol-listener/amqp",
        "protocol-listener/amqp091", "protocol-listener/AMQP", "protocol-listener/http", "protocol-listener/amqp,http",
        "certificate-expiration/1/days", "certificate-expiration/1/months", "certificate-expiration/1/eons",
        "certificate-expiration/x/days", "unknown")),
    *((f"GET health/checks/{it}", None, "status reason missing") for it in (
        "port-listener/1", "protocol-listener/stream", "protocol-listener/amqp,stream")),
    ("GET health/checks/node-is-quorum-critical", None, "status"),
]
PAGES: list[Step] = [
    ("GET exchanges/shop?page=1&page_size=2&name=sal", None, "filtered_count item_count page page_size page_count items.name"),
    ("GET exchanges/shop?page=2&page_size=2&name=^amq.(direct|fanout|topic)$&use_regex=true", None, "page_count items.name"),
    ("GET exchanges/shop?page=9", None, "error"), ("GET connections?page=1", None, f"{PAGE} items.vhost"),
    ("GET channels?page=2&page_size=2&sort=number", None, f"{PAGE} items.number"),
    ("GET queues?page=1&page_size=2&sort=messages&sort_reverse=true", None, "items.messages"),
    ("GET queues/shop?disable_stats=true&enable_queue_totals=true", None, f"name {DEPTHS}"),
]
# Of these requests, the whole answer counts, with its order.
WHOLE = [
    "queues/shop?columns=name,messages,unknown", "queues/shop/orders?columns=name,message_stats.publish",
    "queues/shop?columns=name&sort=", "queues/shop?columns=name&sort=unknown", "queues/shop?columns=name&sort_reverse=true",
    "queues/shop?columns=name&sort=messages", "queues/shop?columns=name&sort=messages&sort_reverse=true",
    "queues/shop?columns=name&sort=message_stats.publish", "queues/shop?columns=name&page=2&page_size=2",
    "exchanges/shop/sales?columns=name,type", "channels?columns=number&sort=number&sort_reverse=true",
    "connections?columns=vhost,user_provided_name",
    "bindings/shop?columns=destination&sort=destination",
]
DISK_FULL = "the disk is nearly full"
NODE = "disk_free disk_free_limit mem_used mem_limit fd_used fd_total uptime processors"
# Only Erlang has these, so Walser must leave them out.
ERLANG = {
    "node": "proc_used proc_total run_queue gc_num gc_bytes_reclaimed context_switches mnesia_ram_tx_count mnesia_disk_tx_count",
    "memory": "atom binary code other_ets mnesia mgmt_db other_proc",
    "queue": "reductions garbage_collection", "channel": "reductions garbage_collection", "connection": "reductions garbage_collection",
}


def traffic(server: Server) -> Any:
    """Makes each counter differ from the others. Returns the connection, which has three channels."""
    server.api("PUT vhosts/shop", {})
    publisher = server.channel(vhost="shop")
    publisher.exchange_declare("sales", "direct", durable=True)
    for queue in ("orders", "audit", "waiting"):
        publisher.queue_declare(queue, durable=True)
        publisher.queue_bind(queue, "sales", queue)
    publisher.queue_bind("audit", "sales", "orders")

    for key in ["orders"] * 20 + ["waiting"] * 2 + ["nowhere"] * 8:
        send(publisher, "sales", key, "12345")
    for _ in range(9):
        with suppress(UnroutableError):
            publisher.basic_publish("sales", "nowhere", "12345", mandatory=True)

    worker = publisher.connection.channel()
    for _ in range(3):
        take(worker, "orders")
    worker.basic_nack(take(worker, "orders", auto_ack=False)[0].delivery_tag, requeue=True)
    publisher.queue_purge("waiting")
    worker.basic_get("waiting")
    send(publisher, "sales", "waiting", "12345")

    tags: list[int] = []
    audited: list[bytes] = []
    worker.basic_qos(prefetch_count=4)
    worker.basic_consume("orders", lambda _, method, *__: tags.append(method.delivery_tag), consumer_tag="worker")
    publisher.basic_consume("audit", lambda *parts: audited.append(parts[-1]), auto_ack=True, consumer_tag="auditor")
    until("the deliveries", lambda: worker.connection.sleep(0.05) or (len(tags), len(audited)) == (4, 20))
    # One frame acknowledges two messages.
    worker.basic_ack(tags[1], multiple=True)
    until("two more deliveries", lambda: worker.connection.sleep(0.05) or len(tags) == 6)

    publisher.connection.channel().tx_select()
    return publisher.connection


def by_name(server: Server) -> Table:
    """Follows the names that lead from a connection to its channels and consumers."""
    connection = server.api("GET connections")[0]
    name = connection["name"]
    address = f"127.0.0.1:{connection['peer_port']} -> 127.0.0.1:{server.amqp}"
    found: Table = {"the connection's name": name.replace(address, "CLIENT -> BROKER")}

    paths = {"connection": (f"connections/{quote(name)}", "vhost channels"),
             "its channels": (f"connections/{quote(name)}/channels", "number"),
             "the publisher": (f"channels/{quote(f'{name} (1)')}", f"{CHANNEL} {stats('publish confirm deliver_no_ack')}"),
             "the worker": (f"channels/{quote(f'{name} (2)')}", f"{CHANNEL} {stats('deliver get ack')} consumer_details.consumer_tag")}
    for title, (path, fields) in paths.items():
        answer = server.ask(f"GET {path}")
        found[title] = answer.status
        for it in fields.split():
            value = field(answer.body, it)
            found[f"{title}: {it}"] = sorted(value, key=repr) if isinstance(value, list) else value

    details = field(server.api("GET consumers/shop"), "channel_details")
    found["the consumers' channels"] = sorted(str(field(it, "name")).replace(name, "NAME") for it in details)
    found["the consumers' connections"] = [field(it, "connection_name") == name for it in details]
    return found


def nodes(server: Server) -> Table:
    """What holds for every node. The figures themselves differ between brokers."""
    listed = server.api("GET nodes")
    found: Table = {f"nodes: {it} is positive": all(type(node.get(it)) is int and node[it] > 0 for node in listed) for it in NODE.split()}
    for it in ("running", "mem_alarm", "disk_free_alarm", "partitions"):
        found[f"nodes: {it}"] = sorted({repr(node.get(it)) for node in listed})
    for low, high in (("mem_used", "mem_limit"), ("fd_used", "fd_total"), ("disk_free_limit", "disk_free")):
        found[f"nodes: {low} < {high}"] = all(node.get(low, 0) < node.get(high, 0) for node in listed)

    names = [node["name"] for node in listed]
    found["each node by its name"] = all(field(server.ask(f"GET nodes/{it}").body, "name") == it for it in names)
    found["each node's memory"] = all(field(server.ask(f"GET nodes/{it}/memory").body, "memory.total.rss") for it in names)

    overview = server.api("GET overview")
    for protocol, port in (("amqp", server.amqp), ("http", server.management)):
        found[f"the listener for {protocol}"] = [(it["protocol"], it["ip_address"], it["node"] in names)
                                                 for it in overview["listeners"] if it["port"] == port]
    answer = server.ask(f"GET health/checks/port-listener/{server.management}")
    found["the check of a port"] = (answer.status, field(answer.body, "port") == server.management)
    return found


def rates(server: Server) -> Table:
    """Rates are positive under traffic, and return to 0 after it."""
    channel = server.channel(vhost="shop")

    def current() -> list[Any]:
        return [field(server.api(f"GET {it}"), "message_stats.publish_details.rate") for it in ("overview", "queues/shop/waiting")]

    def publish_and_look() -> bool:
        send(channel, "sales", "waiting", "12345")
        return all(current())

    found: Table = {"rates under traffic": catch_up(publish_and_look)}
    found["rates after traffic"] = catch_up(lambda: current() == [0, 0])
    close(channel.connection)
    return found


def erlang_figures(server: Server) -> list[str]:
    """The figures of Erlang's that a broker shows. It needs an open channel."""
    node = server.api("GET nodes")[0]
    objects = {"node": node, "memory": field(server.ask(f"GET nodes/{node['name']}/memory").body, "memory"),
               "queue": server.api("GET queues/shop/orders"), "channel": server.ask("GET channels").body,
               "connection": server.api("GET connections")}
    first = {kind: it[0] if it and isinstance(it, list) else it or {} for kind, it in objects.items()}
    return [f"{kind}.{name}" for kind, names in ERLANG.items() for name in names.split() if name in first[kind]]


def figures(server: Server) -> Table:
    """All outcomes, from an idle broker to one whose clients have left."""
    # Telegraf refuses an overview that lacks one of these.
    found = answers(server, "idle", [("GET overview", None, "message_stats? queue_totals? object_totals?")])

    connection = traffic(server)
    catch_up(lambda: field(server.api("GET queues/shop/orders"), "message_stats.ack") == 2)
    # RabbitMQ's other figures follow within five seconds.
    time.sleep(6)
    found |= answers(server, "figures", FIGURES) | answers(server, "health", HEALTH) | answers(server, "pages", PAGES)
    found |= {path: server.ask(f"GET {path}").body for path in WHOLE}
    found |= by_name(server) | nodes(server)
    found["Erlang's figures"] = erlang_figures(server)

    close(connection)
    catch_up(lambda: server.ask("GET channels").body == [])
    time.sleep(6)
    found |= answers(server, "closed", [("GET overview", None, f"{stats('publish ack')} object_totals.channels"),
                                        ("GET queues/shop/orders", None, stats("publish ack")), ("GET channels", None, "number")])
    return found | rates(server)


def monitoring(lab: Lab) -> None:
    """Monitors find the same figures as on RabbitMQ, and none of Erlang's."""
    wanted = on_rabbitmq(lab, figures)
    expect("the number of Erlang's figures on RabbitMQ", len(wanted["Erlang's figures"]), len(" ".join(ERLANG.values()).split()))

    lab.start()
    found = figures(across_nodes(lab))

    # The guide lists both differences: channels have no totals, and the name of a connection ends with its id.
    absent: Table = {name: None for name in wanted if name.startswith(("the publisher: message_stats", "the worker: message_stats"))}
    absent |= {name: "NoneType" for name in absent if name.endswith("?")}
    found["the connection's name"] = re.sub(r"^127\.0\.0\.1:\d+ -> \d+-\d+$", "CLIENT -> ID", found["the connection's name"])
    compare(found, wanted | absent | {"Erlang's figures": [], "the connection's name": "CLIENT -> ID"})


def alarmed(server: Server) -> Table:
    """What a broker reports while its disk has less room than it must keep free."""
    catch_up(lambda: all(it.get("disk_free_alarm") for it in server.api("GET nodes")))
    listed = server.api("GET nodes")
    found: Table = {it: sorted({repr(node.get(it)) for node in listed}) for it in ("disk_free_alarm", "mem_alarm", "disk_free_limit")}
    return found | answers(server, "alarm", [(f"GET health/checks/{it}", None, "status") for it in ("alarms", "local-alarms")])


def disk_alarm(lab: Lab) -> None:
    """A full disk raises the node's alarm, and fails the health checks for alarms."""
    reserved_bytes = 10**15
    wanted = on_rabbitmq(lab, alarmed, f"disk_free_limit.absolute = {reserved_bytes}")
    expect("RabbitMQ's alarm", wanted["disk_free_alarm"], ["True"])

    lab.start({"log.dir.reserve.bytes": str(reserved_bytes)})
    compare(alarmed(lab.server()), wanted)

    # Each node must log the full disk. Any other error still fails the check.
    complaints = lab.brokers.complaints
    expect("the nodes that log the full disk", sum(DISK_FULL in it for it in complaints()), len(lab.nodes))
    lab.brokers.complaints = lambda: [it for it in complaints() if DISK_FULL not in it]


def stream_answers(server: Server) -> Table:
    """A stream is declared, described and governed through the API."""
    retention = {"pattern": "^log$", "apply-to": "streams", "definition": {"max-age": "2h", "max-length-bytes": 10**9}}
    found = answers(server, "declaring", [
        ("PUT queues/%2F/log", {"durable": True, "arguments": {"x-queue-type": "stream", "x-max-age": "1h"}}, ""),
        ("PUT queues/%2F/bad", {"durable": False, "arguments": {"x-queue-type": "stream"}}, ""),
        ("PUT policies/%2F/retention", retention, ""), ("PUT vhosts/logs", {"default_queue_type": "stream"}, "")])

    channel = server.channel()
    for text in "abc":
        send(channel, "", "log", text)
    channel.basic_qos(prefetch_count=2)
    channel.basic_consume("log", lambda *_: None, arguments={"x-stream-offset": "first"})
    catch_up(lambda: server.ask("GET queues/%2F/log?columns=messages,consumers").body == {"messages": 3, "consumers": 1})
    time.sleep(6)

    return found | answers(server, "reading", [
        ("GET queues/%2F/log", None, f"type durable arguments {DEPTHS} consumers policy effective_policy_definition"),
        ("GET queues/%2F/log", None, f"{stats('publish deliver')} consumer_details.prefetch_count"),
        ("GET definitions/%2F", None, "queues.arguments"),
        ("POST queues/%2F/log/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}, "error"),
        ("DELETE queues/%2F/log/contents", None, "error"), ("DELETE queues/%2F/log", None, "")])


def managed_streams(lab: Lab) -> None:
    """The API treats a stream as RabbitMQ's does, but a stream is no default type."""
    side_by_side(lab, stream_answers, differences={"declaring 4, PUT vhosts/logs": (400, "")})
