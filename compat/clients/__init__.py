"""Unmodified clients and applications of each protocol work with the broker."""
