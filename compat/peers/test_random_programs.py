"""Random client programs get the same results from Walser and from RabbitMQ, Mosquitto, nats-server and RocketMQ."""

from pytest import mark

pytestmark = [mark.slow, mark.go, mark.java, mark.micromamba, mark.rabbitmq]


@mark.parametrize("protocol", ["nats", "mqtt", "amqp", "amqp-channels", "remoting", "grpc"])
def test_random_programs(script, protocol):
    assert script("peers/random_programs/run.py", f"--protocol {protocol}") == 0
