"""Limits on sizes, counts and memory, for every protocol."""
