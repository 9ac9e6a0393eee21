"""The programs that load the cluster, one for each family of clients."""
