"""RabbitMQ's own client of AMQP 1.0 declares, binds, publishes, consumes, purges and deletes. It takes a port, and prints what it sees."""

import json
import sys
from contextlib import closing, suppress
from typing import Any

from rabbitmq_amqp_python_client import (
    AddressHelper,
    AMQPMessagingHandler,
    ClassicQueueSpecification,
    Environment,
    ExchangeSpecification,
    ExchangeToQueueBindingSpecification,
    Message,
    QuorumQueueSpecification,
    StreamSpecification,
    ValidationCodeException,
)


class Received(Exception):
    """Ends the consumer's loop."""


class FirstMessage(AMQPMessagingHandler):
    """Accepts one message."""

    body = ""

    def on_amqp_message(self, event: Any) -> None:
        """Keeps the body."""
        self.body = bytes(event.message.body).decode()
        self.delivery_context.accept(event)
        raise Received


def is_refused(management: Any, queue: Any) -> bool:
    """Tries to declare a queue."""
    try:
        management.declare_queue(queue)
    except ValidationCodeException:
        return True
    return False


def run(connection: Any) -> dict[str, Any]:
    """Goes through the life of a topology."""
    management = connection.management()
    management.declare_exchange(ExchangeSpecification("orders ä/1"))
    queues = [QuorumQueueSpecification("quorum ä/1"), ClassicQueueSpecification("classic", max_len=5), StreamSpecification("stream")]
    for queue in queues:
        management.declare_queue(queue)
    bindings = [management.bind(ExchangeToQueueBindingSpecification("orders ä/1", it.name, "new")) for it in queues]
    seen: dict[str, Any] = {"types": [management.queue_info(it.name).queue_type.value for it in queues],
                            "conflict": is_refused(management, ClassicQueueSpecification("classic", max_len=6))}

    publisher = connection.publisher(AddressHelper.exchange_address("orders ä/1", "new"))
    publisher.publish(Message(body=b"first"))
    management.unbind(bindings[0])
    publisher.publish(Message(body=b"second"))
    seen["counts"] = [management.queue_info(it.name).message_count for it in queues]
    seen["purged"] = management.purge_queue("classic")

    handler = FirstMessage()
    consumer = connection.consumer(AddressHelper.queue_address("quorum ä/1"), message_handler=handler)
    with suppress(Received):
        consumer.run()
    consumer.close()
    publisher.close()
    for queue in queues:
        management.delete_queue(queue.name)
    management.delete_exchange("orders ä/1")
    return seen | {"consumed": handler.body}


if __name__ == "__main__":
    with closing(Environment(uri=f"amqp://guest:guest@127.0.0.1:{sys.argv[1]}/")) as environment:
        opened = environment.connection()
        opened.dial()
        print(json.dumps(run(opened)))
