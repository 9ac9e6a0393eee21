"""A move from Mosquitto or EMQX that changes no device."""
