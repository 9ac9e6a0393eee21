"""A released cluster is upgraded node by node under load."""
