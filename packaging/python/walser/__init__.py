"""Starts a Walser broker from Python, on free ports of this machine. The binary comes with the package.

    with walser.Broker() as broker:
        producer = confluent_kafka.Producer({"bootstrap.servers": str(broker.kafka)})
"""

from walser._broker import Address, Broker, StartError, binary

__all__ = ["Address", "Broker", "StartError", "binary"]
