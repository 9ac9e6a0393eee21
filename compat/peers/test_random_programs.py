"""Random client programs get the same results from Walser and from RabbitMQ, Mosquitto, nats-server and RocketMQ."""

import signal
import subprocess

from pytest import mark

from harness import environments, install

pytestmark = [mark.slow, mark.go, mark.java, mark.micromamba, mark.rabbitmq]

PROGRAM = environments.COMPAT / "peers/random_programs/run.py"
# RocketMQ's programs mostly wait for timers. So they run beside the other protocols, and more of them run at a time.
LINES = ["--protocol nats mqtt amqp amqp-channels", "--protocol remoting --parallel 12", "--protocol grpc --parallel 16"]


def test_random_programs(cleanup):
    runs = {}
    for line in LINES:
        runs[line] = cleanup.enter_context(subprocess.Popen(["python3", PROGRAM, *line.split()], cwd=install.ROOT))
        cleanup.callback(runs[line].send_signal, signal.SIGINT)

    failed = [line for line, run in runs.items() if run.wait() != 0]
    assert failed == []
