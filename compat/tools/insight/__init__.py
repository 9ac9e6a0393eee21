"""What an operator sees, against what real clients do."""
