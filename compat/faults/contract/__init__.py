"""The contract: every rule is tried for every way in, under every event."""
