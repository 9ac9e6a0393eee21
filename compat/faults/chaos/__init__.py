"""`cargo xtask chaos`: a cluster of real processes under faults."""
