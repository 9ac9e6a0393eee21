"""The servers that the channels deliver to. All listen on the loopback address."""
