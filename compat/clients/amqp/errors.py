"""The codes and texts of errors. Programs match on both."""

from collections.abc import Callable
from typing import Any

import pika
from pika.exceptions import AMQPConnectionError
from scene import ALL, Channel, Consumer, Scene, closes, scenario
from sending import REPLY_TO

from harness.lab import expect

NAMES = {403: "ACCESS_REFUSED", 404: "NOT_FOUND", 405: "RESOURCE_LOCKED", 406: "PRECONDITION_FAILED", 540: "NOT_IMPLEMENTED"}
# Takes a channel, and a name that both a durable queue and a durable direct exchange have.
Action = Callable[[Channel, str], object]


def refusal(name: str, title: str, code: int, text: str, action: Action) -> None:
    """Registers a scenario in which an action causes an error. `{}` in the text is the name."""
    def check(scene: Scene) -> None:
        channel, both = scene.channel(), scene.queue()
        scene.exchange(suffix="q")
        with closes("channel" if code < 500 else "connection", code, f"{NAMES[code]} - {text.replace('{}', both)}"):
            action(channel, both)
            channel.exchange_declare("amq.direct", passive=True)

    check.__name__, check.__doc__ = name, f"{code}: {title}."
    ALL.append(check)


def publish(**properties: Any) -> Action:
    """Publishes to the queue."""
    return lambda channel, name: channel.basic_publish("", name, b"", pika.BasicProperties(**properties))


def declare(suffix: str, arguments: dict[str, Any], **options: Any) -> Action:
    """Declares the queue again, or with a suffix another one."""
    return lambda channel, name: channel.queue_declare(name + suffix, arguments=arguments, **{"durable": True} | options)


NO_QUEUE, NO_EXCHANGE = "no queue '{}-no' in vhost '/'", "no exchange '{}-no' in vhost '/'"
DEFAULT = "operation not permitted on the default exchange"
QUEUE, OTHER, EXCHANGE = "queue '{}' in vhost '/'", "queue '{}-2' in vhost '/'", "exchange '{}' in vhost '/'"

refusal("reserved_queue", "a queue named `amq.*`", 403, "queue name 'amq.mine' contains reserved prefix 'amq.*'",
        lambda it, _: it.queue_declare("amq.mine", durable=True))
refusal("reserved_exchange", "an exchange named `amq.*`", 403, "exchange name 'amq.mine' contains reserved prefix 'amq.*'",
        lambda it, _: it.exchange_declare("amq.mine"))
refusal("delete_predeclared", "deleting `amq.match`", 403, "deletion of system exchange 'amq.match' in vhost '/' not allowed",
        lambda it, _: it.exchange_delete("amq.match"))
refusal("declare_default", "declaring the default exchange", 403, DEFAULT, lambda it, _: it.exchange_declare(""))
refusal("delete_default", "deleting the default exchange", 403, DEFAULT, lambda it, _: it.exchange_delete(""))
refusal("bind_default", "binding to the default exchange", 403, DEFAULT, lambda it, name: it.queue_bind(name, "", "k"))
refusal("publish_internal", "publishing to an internal exchange", 403, "cannot publish to internal exchange '{}-2' in vhost '/'",
        lambda it, name: (it.exchange_declare(f"{name}-2", internal=True), it.basic_publish(f"{name}-2", "", b"")))

refusal("passive_queue", "a passive declaration of a missing queue", 404, NO_QUEUE, declare("-no", {}, passive=True))
refusal("passive_exchange", "a passive declaration of a missing exchange", 404, NO_EXCHANGE,
        lambda it, name: it.exchange_declare(f"{name}-no", passive=True))
refusal("publish_missing", "publishing to a missing exchange", 404, NO_EXCHANGE, lambda it, name: it.basic_publish(f"{name}-no", "", b""))
refusal("consume_missing", "consuming a missing queue", 404, NO_QUEUE, lambda it, name: Consumer(it, f"{name}-no"))
refusal("get_missing", "a get on a missing queue", 404, NO_QUEUE, lambda it, name: it.basic_get(f"{name}-no"))
refusal("purge_missing", "purging a missing queue", 404, NO_QUEUE, lambda it, name: it.queue_purge(f"{name}-no"))
refusal("bind_missing_queue", "binding a missing queue", 404, NO_QUEUE, lambda it, name: it.queue_bind(f"{name}-no", name))
refusal("bind_missing_exchange", "binding to a missing exchange", 404, NO_EXCHANGE, lambda it, name: it.queue_bind(name, f"{name}-no"))
refusal("no_last_queue", "an empty name before any declaration", 404, "no previously declared queue", lambda it, _: it.basic_get(""))

refusal("other_auto_delete", "a queue declared with another flag", 406,
        f"inequivalent arg 'auto_delete' for {QUEUE}: received 'true' but current is 'false'", declare("", {}, auto_delete=True))
refusal("other_durable", "a durable queue declared as transient", 406,
        f"inequivalent arg 'durable' for {QUEUE}: received 'false' but current is 'true'", declare("", {}, durable=False))
refusal("new_argument", "a queue declared with a further argument", 406,
        f"inequivalent arg 'x-message-ttl' for {QUEUE}: received the value '5' of type 'signedint' but current is none",
        declare("", {"x-message-ttl": 5}))
refusal("other_argument", "a queue declared with another value", 406,
        f"inequivalent arg 'x-max-length' for {OTHER}: received '2' but current is '1'",
        lambda it, name: [declare("-2", {"x-max-length": length})(it, name) for length in (1, 2)])
refusal("other_type", "an exchange declared with another type", 406,
        f"inequivalent arg 'type' for {EXCHANGE}: received 'topic' but current is 'direct'",
        lambda it, name: it.exchange_declare(name, "topic", durable=True))
refusal("other_exchange_flag", "an exchange declared with another flag", 406,
        f"inequivalent arg 'durable' for {EXCHANGE}: received 'false' but current is 'true'", lambda it, name: it.exchange_declare(name))
refusal("unknown_type", "an unknown type of exchange", 406, "unknown exchange type 'odd'",
        lambda it, name: it.exchange_declare(f"{name}-2", "odd"))
refusal("negative_ttl", "a negative lifetime", 406, f"invalid arg 'x-message-ttl' for {OTHER}: {{value_negative,-1}}",
        declare("-2", {"x-message-ttl": -1}))
refusal("text_as_length", "a text as a length", 406, f"invalid arg 'x-max-length' for {OTHER}: \"expected integer, got longstr\"",
        declare("-2", {"x-max-length": "1"}))
refusal("key_without_dlx", "a key for dead letters without an exchange", 406,
        f"invalid arg 'x-dead-letter-routing-key' for {OTHER}: routing_key_but_no_dlx_defined",
        declare("-2", {"x-dead-letter-routing-key": "k"}))
refusal("unknown_tag", "an unknown delivery tag", 406, "unknown delivery tag 7", lambda it, _: it.basic_ack(7))
refusal("double_ack", "a second ack", 406, "unknown delivery tag 1",
        lambda it, name: (publish()(it, name), Consumer(it, name).take(1), it.basic_ack(1), it.basic_ack(1)))
refusal("bad_expiration", "an expiration that is no number", 406, "invalid expiration 'soon': no_integer", publish(expiration="soon"))
refusal("other_user", "another user's id", 406, "user_id property set to 'other' but authenticated user was 'guest'",
        publish(user_id="other"))
refusal("too_large", "a message above 16 MiB", 406, "message size 16777217 is larger than configured max size 16777216",
        lambda it, name: it.basic_publish("", name, bytes(2**24 + 1)))
refusal("commit_without_select", "a commit without a transaction", 406, "channel is not transactional", lambda it, _: it.tx_commit())
refusal("confirm_in_transaction", "confirms in a transaction", 406, "cannot switch from tx to confirm mode",
        lambda it, _: (it.tx_select(), it.confirm_delivery()))
refusal("transaction_with_confirms", "a transaction with confirms", 406, "cannot switch from confirm to tx mode",
        lambda it, _: (it.confirm_delivery(), it.tx_select()))
refusal("reply_without_consumer", "direct reply-to without a consumer", 406, "fast reply consumer does not exist",
        publish(reply_to=REPLY_TO))
refusal("reply_with_acks", "direct reply-to with acknowledgements", 406, "reply consumer cannot acknowledge",
        lambda it, _: Consumer(it, REPLY_TO))

refusal("prefetch_size", "a prefetch in bytes", 540, "prefetch_size!=0 (1)", lambda it, _: it.basic_qos(prefetch_size=1))
refusal("recover_in_place", "a recover without requeue", 540, "requeue=false", lambda it, _: it.basic_recover(requeue=False))
refusal("flow", "pausing a channel", 540, "active=false", lambda it, _: it.flow(False))


@scenario
def locked(scene: Scene) -> None:
    """405: using another connection's exclusive queue."""
    queue = scene.admin.queue_declare(scene.name(), exclusive=True).method.queue
    text = (f"RESOURCE_LOCKED - cannot obtain exclusive access to locked queue '{queue}' in vhost '/'. It could be originally declared "
            "on another connection or the exclusive property value does not match that of the original declaration.")
    actions: list[Action] = [declare("", {}, passive=True), declare("", {}, durable=False, exclusive=True), Consumer,
                             lambda it, name: it.basic_get(name), lambda it, name: it.queue_bind(name, "amq.direct"),
                             lambda it, name: it.queue_purge(name), lambda it, name: it.queue_delete(name)]
    for action in actions:
        with closes("channel", 405, text):
            action(scene.channel(), queue)


@scenario
def unknown_vhost(scene: Scene) -> None:
    """530: an unknown virtual host."""
    found, wanted = "no error", "(530) 'NOT_ALLOWED - vhost nowhere not found'"
    try:
        scene.connect(virtual_host="nowhere")
    except AMQPConnectionError as error:
        found = str(error)
    expect("the close", wanted if wanted in found else found, wanted)
