"""The tables of scenes, one for each part of the broker."""
