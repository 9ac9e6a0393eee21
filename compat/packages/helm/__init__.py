"""The Helm chart: how it renders, and how it runs in a real control plane with pods under Podman."""
