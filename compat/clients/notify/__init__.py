"""Subscription messages, with Mailpit, the standardwebhooks package and a mock of WeChat."""
