"""Walser gives the same results as other brokers and libraries, and takes over their data."""
