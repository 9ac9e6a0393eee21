"""The scenarios for STOMP, and their clients."""
