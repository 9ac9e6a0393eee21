"""Runs the commands in the pages of the guide."""
