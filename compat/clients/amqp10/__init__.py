"""Checks of AMQP 1.0 and JMS with real clients."""
