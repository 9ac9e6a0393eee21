"""The wheel, as a user's tests use it. `run.py` copies this file out of the checkout."""

import json
import os
import socket
import subprocess
import sys
from urllib.request import urlopen

import confluent_kafka
import paho.mqtt.publish
import pika
import pytest
import walser


def test_kafka_reads_what_mqtt_wrote(walser_broker):
    walser_broker.run("topic", "create", "mqtt")
    paho.mqtt.publish.single("rooms/1", "21.5 °C", qos=1, hostname=walser_broker.mqtt.host, port=walser_broker.mqtt.port)
    consumer = confluent_kafka.Consumer({"bootstrap.servers": str(walser_broker.kafka), "group.id": "test",
                                         "auto.offset.reset": "earliest"})
    consumer.subscribe(["mqtt"])
    assert consumer.poll(60).value().decode() == "21.5 °C"
    consumer.close()


def test_pika_gets_its_message_back(walser_broker):
    with pika.BlockingConnection(pika.ConnectionParameters(*walser_broker.amqp)) as connection:
        channel = connection.channel()
        channel.queue_declare("jobs", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "jobs", b"one")
        assert next(channel.consume("jobs", inactivity_timeout=60))[2] == b"one"


def test_two_brokers_listen_on_sixteen_ports(walser_broker):
    with walser.Broker() as other:
        addresses = {getattr(it, name) for it in (walser_broker, other) for name in walser.Broker.__annotations__}
        assert len(addresses) == 16
        for address in addresses:
            socket.create_connection(address).close()


@pytest.mark.parametrize("walser_settings", [{"num.partitions": 5, "auto.create.topics.enable": False}])
def test_settings_reach_the_broker(walser_broker):
    walser_broker.run("topic", "create", "five")
    assert len(json.load(urlopen(f"http://{walser_broker.http}/api/v1/topics/five/partitions"))["items"]) == 5
    with pytest.raises(subprocess.CalledProcessError):
        walser_broker.run("topic", "describe", "missing")


def test_a_wrong_setting_is_named():
    with pytest.raises(walser.StartError, match="num.partitons"):
        walser.Broker({"num.partitons": 1})


def test_a_data_dir_outlives_its_broker_despite_the_variables_of_another(tmp_path, monkeypatch):
    monkeypatch.setenv("KAFKA_NUM_PARTITIONS", "none")
    with walser.Broker(data_dir=tmp_path / "da ta") as broker:
        broker.run("topic", "produce", "kept", input="grüße\n")
    with walser.Broker(data_dir=tmp_path / "da ta") as broker:
        assert broker.run("topic", "consume", "kept", "--from", "start", "--max", "1") == "grüße\n"
    assert "is ready" in broker.log()


def test_a_forgotten_broker_ends_with_python_and_leaves_no_files(tmp_path):
    program = "import walser; broker = walser.Broker(); print(broker.kafka.port)"
    port = int(subprocess.check_output([sys.executable, "-c", program], env=os.environ | {"TMPDIR": str(tmp_path)}))
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
    assert not list(tmp_path.iterdir())
