"""The schema registry with the clients of Python, Node and Go."""
