"""RocketMQ's gRPC protocol with the official clients."""
