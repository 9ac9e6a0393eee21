"""The ways in. `table.py` lists them, and the other files hold their adapters."""
