"""A writer and a reader for each protocol."""
