"""The commands and features for operators do what the guide says."""
