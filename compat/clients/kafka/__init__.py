"""Kafka's clients: the flows, and an adapter for each client."""
