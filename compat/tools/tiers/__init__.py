"""Checks of tiered storage and of backups."""
