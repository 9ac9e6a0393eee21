"""The commands that `walser quickstart` prints."""
