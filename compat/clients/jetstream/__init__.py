"""JetStream with real clients: scenarios with nats-py, and the tests of nats.go."""
