"""A move from RabbitMQ: definitions, policies, the management API, the exchanges of its plugins, and its tools."""
