"""What the guide promises about templates, consent, sending, the inbox and the command line."""
