"""NATS and services."""
