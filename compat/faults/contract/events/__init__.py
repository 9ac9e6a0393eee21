"""The events, by kind. `table.py` lists them.

An event gets a stage on which the waiting lanes have a backlog, and a node to act on. It may leave nodes down or drained.
"""
