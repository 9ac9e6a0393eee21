"""Policies change queues that exist already, and programs declare those queues as before."""

import time

from harness.lab import expect, until
from peers.from_rabbitmq.servers import Lab, depth, drain, send, settles, take


def set_policy(lab: Lab, name: str, *words: str) -> None:
    """Sets a policy for the queue with its name, and waits until the clients' node knows it."""
    lab.walser("amqp", "policy", "set", "--yes", name, f"^{name}$", *words)
    settles(f"the policy of {name}", lambda: lab.server().api(f"GET queues/%2F/{name}").get("policy"), name)


def limits(lab: Lab) -> None:
    """A limit begins, changes and ends with its policy, and survives a restart."""
    server = lab.open()
    channel = server.channel()
    for queue in ("short", "full", "dead"):
        channel.queue_declare(queue, durable=True)
    channel.queue_declare("own", durable=True, arguments={"x-max-length": 1})
    for text in "abcde":
        send(channel, "", "short", text)
    set_policy(lab, "short", "max-length=2", "dead-letter-exchange=", "dead-letter-routing-key=dead")
    # Nobody touches `short` meanwhile.
    dropped = [take(channel, "dead") for _ in "abc"]
    expect("what a new limit drops", [(text, headers["x-first-death-reason"]) for _, headers, text in dropped],
           [(text, "maxlen") for text in "abc"])
    channel.queue_declare("short", durable=True)
    expect("what it keeps", drain(channel, "short"), ["d", "e"])

    set_policy(lab, "full", "max-length=2", "overflow=reject-publish")
    set_policy(lab, "own", "max-length=3")
    lab.walser("amqp", "policy", "set", "weak", "^full", "max-length=100", "--priority=-1")
    expect("confirms at a limit", [send(channel, "", "full", it) for it in "abc"], [True, True, False])
    for text in "abc":
        send(channel, "", "own", text)
    settles("a queue whose own limit is lower", lambda: depth(channel, "own"), 1)

    lab.restart()
    channel = server.channel()
    expect("the policies", sorted(it["name"] for it in lab.walser("amqp", "policy", "list")), ["full", "own", "short", "weak"])
    expect("a confirm after a restart", send(channel, "", "full", "c"), False)
    lab.walser("amqp", "policy", "delete", "--yes", "full")
    until("room under the next policy", lambda: send(channel, "", "full", "d"))
    expect("the messages", drain(channel, "full"), ["a", "b", "d"])


def lifetimes(lab: Lab) -> None:
    """Messages and queues expire although nobody uses them. Deleting the policy saves them."""
    server = lab.open()
    channel = server.channel()
    for queue in ("stale", "unused", "spared", "dead"):
        channel.queue_declare(queue, durable=True)
    channel.queue_bind("dead", "amq.fanout")
    for queue in ("stale", "spared"):
        send(channel, "", queue, "old")
    set_policy(lab, "spared", "expires=4000", "message-ttl=4000")
    lab.walser("amqp", "policy", "delete", "--yes", "spared")
    spared = time.monotonic()
    lab.walser("amqp", "policy", "set", "unused", "^unused$", "expires=1000")
    set_policy(lab, "stale", "message-ttl=500", "dead-letter-exchange=amq.fanout")
    _, headers, text = take(channel, "dead")
    expect("the dead letter", (text, headers["x-first-death-reason"], headers["x-first-death-queue"]), ("old", "expired", "stale"))
    settles("the queues", lambda: sorted(it["name"] for it in server.api("GET queues")), ["dead", "spared", "stale"])
    time.sleep(max(0, spared + 5 - time.monotonic()))
    expect("the queue that lost its policy", drain(channel, "spared"), ["old"])

    set_policy(lab, "spared", "message-ttl=2000", "dead-letter-exchange=amq.fanout")
    send(channel, "", "spared", "new")
    lab.restart()
    expect("the dead letter after a restart", take(server.channel(), "dead")[2], "new")


def rejections(lab: Lab) -> None:
    """A policy covers a message that a consumer holds already. It also gives delivery limits and alternate exchanges."""
    server = lab.open()
    lab.walser("amqp", "vhost", "add", "shop", "--default-queue-type=quorum")
    channel = server.channel()
    for queue in ("work", "dead"):
        channel.queue_declare(queue, durable=True)
    channel.queue_bind("dead", "amq.fanout")
    send(channel, "", "work", "held")
    held = take(channel, "work", auto_ack=False)[0]
    set_policy(lab, "work", "dead-letter-exchange=amq.fanout")
    channel.basic_reject(held.delivery_tag, requeue=False)
    expect("the rejected message", take(channel, "dead")[2], "held")

    channel.exchange_declare("orders", durable=True)
    lab.walser("amqp", "policy", "set", "rest", "^orders$", "alternate-exchange=amq.fanout", "--apply-to=exchanges")
    settles("the policy of the exchange", lambda: server.api("GET exchanges/%2F/orders").get("policy"), "rest")
    channel.exchange_declare("orders", durable=True)
    send(channel, "orders", "nowhere", "stray")
    expect("the unroutable message", take(channel, "dead")[2], "stray")

    lab.walser("amqp", "policy", "set", "poison", "^work$", "delivery-limit=2", "dead-letter-exchange=amq.fanout",
               "--apply-to=quorum_queues", "--vhost=shop")
    channel = server.channel(vhost="shop")
    for queue in ("work", "dead", "work"):
        channel.queue_declare(queue, durable=True)
    channel.queue_bind("dead", "amq.fanout")
    expect("the default type", server.api("GET queues/shop/work")["type"], "quorum")
    send(channel, "", "work", "poison")
    for _ in range(3):
        channel.basic_reject(take(channel, "work", auto_ack=False)[0].delivery_tag)
    expect("the reason", take(channel, "dead")[1]["x-first-death-reason"], "delivery_limit")
