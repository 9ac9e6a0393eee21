"""Moves and reads from followers, with real clients."""
