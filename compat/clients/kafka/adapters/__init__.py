"""The clients under test, each in its own directory."""
