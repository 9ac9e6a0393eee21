"""Nodes get SIGKILL while messages fall due and are delivered."""
