"""Administration with Kafka's own tools."""
