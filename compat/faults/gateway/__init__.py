"""RocketMQ and HTTP writers and readers, which the chaos check runs beside its Kafka clients."""
