"""Deliveries to webhooks, e-mail and WeChat."""
