"""The files of `packaging/` for several nodes, run without a container engine."""
