"""Whole applications against Walser, while processes are killed."""
