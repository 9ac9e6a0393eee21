"""TLS, logins, permissions and quotas with the tools that operators use."""
