"""Share groups and dead-letter topics with real clients."""
