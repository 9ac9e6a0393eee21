"""Checks that a forgotten option or a careless command opens no door and drops no message."""
