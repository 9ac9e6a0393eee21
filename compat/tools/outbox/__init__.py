"""Checks the outbox, the inbox and their examples with a real PostgreSQL."""
