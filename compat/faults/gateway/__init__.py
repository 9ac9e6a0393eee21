"""RocketMQ and HTTP writers and readers, which the chaos and upgrade checks run beside their Kafka clients."""
