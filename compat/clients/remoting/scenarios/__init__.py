"""The scenarios. Importing a module registers its checks."""
