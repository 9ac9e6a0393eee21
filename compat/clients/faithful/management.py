"""Requests to the address `/management` of AMQP 1.0, as a client without RabbitMQ's library sends them."""

from contextlib import ExitStack, closing
from typing import Any

from proton import Delivery, Described, Message, symbol
from proton.reactor import Filter
from proton.utils import BlockingConnection

from clients.faithful.shared import HOST, WAIT_SECONDS, channel_of
from harness.lab import Lab, expect


def connect(lab: Lab, cleanup: ExitStack) -> Any:
    """A connection of Proton."""
    return cleanup.enter_context(closing(BlockingConnection(f"{HOST}:{lab.ports['amqp'][0]}", timeout=WAIT_SECONDS)))


def requests(lab: Lab, cleanup: ExitStack) -> None:
    """A body has to be a map, its arguments can be lists, and `+` in a query is a space. The broker names its node."""
    connection = connect(lab, cleanup)
    expect("whether the broker names its node", connection.conn.remote_properties["node"].startswith("walser@"), True)
    receiver = connection.create_receiver("/management", name="responses", credit=10)
    sender = connection.create_sender("/management", name="requests")

    def call(method: str, path: str, body: Any) -> Any:
        sender.send(Message(id="1", subject=method, address=path, body=body))
        return receiver.receive()

    expect("the status for a text as the body", call("PUT", "/queues/managed", "durable").subject, "400")
    expect("the status of the missing queue", call("GET", "/queues/managed", {}).subject, "404")
    expect("the status of the declaration", call("PUT", "/queues/managed", {}).subject, "201")
    binding = {"source": "amq.direct", "destination_queue": "managed", "binding_key": "two words", "arguments": {"tags": ["a", "b"]}}
    expect("the status of the binding", call("POST", "/bindings", binding).subject, "204")
    listed = call("GET", "/bindings?src=amq.direct&dstq=managed&key=two+words", {}).body
    expect("the arguments of the bindings", [it["arguments"] for it in listed], [binding["arguments"]])


def unread_responses(lab: Lab, cleanup: ExitStack) -> None:
    """Responses that the client does not take cannot fill the broker's memory."""
    connection = connect(lab, cleanup)
    connection.create_receiver("/management", name="responses", credit=0)
    sender = connection.create_sender("/management", name="requests")
    request = Message(id="x" * 60_000, subject="GET", address="/queues/none")
    states = [sender.send(request, error_states=[]).remote_state for _ in range(12)]
    expect("the first and the last outcome", (states[0], states[-1]), (Delivery.ACCEPTED, Delivery.REJECTED))


def stream_offset(lab: Lab, cleanup: ExitStack) -> None:
    """The broker confirms the filter with a stream's offset. RabbitMQ's Java client fails without that."""
    channel_of(lab, cleanup).queue_declare("offset-stream", durable=True, arguments={"x-queue-type": "stream"})
    name = symbol("rabbitmq:stream-offset-spec")
    connection = connect(lab, cleanup)
    connection.create_sender("/queues/offset-stream").send(Message(body="first"))
    receiver = connection.create_receiver("/queues/offset-stream", options=Filter({name: Described(name, "first")}))
    filters = receiver.link.remote_source.filter
    filters.rewind()
    filters.next()
    expect("the confirmed filters", list(filters.get_object() or {}), [name])
    expect("the offset of the message", receiver.receive().annotations.get("x-stream-offset"), 0)
