"""Checks and measurements of `walser export`."""
