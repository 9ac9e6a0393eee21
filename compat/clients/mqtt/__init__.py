"""MQTT: its numbered statements, five clients, and what only Walser does."""
