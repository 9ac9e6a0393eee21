"""Checks `walser mirror`."""
