"""Random JetStream programs, on Walser and on nats-server."""
