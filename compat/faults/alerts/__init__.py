"""A real cause for each alert rule."""
