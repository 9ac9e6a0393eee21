"""RocketMQ's classic protocol with its clients and with raw frames."""
