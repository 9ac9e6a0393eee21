"""Tests of the HTTP API and the metrics, with unmodified clients."""
