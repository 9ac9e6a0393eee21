"""What every client does, written once against `flows.adapter.Adapter`."""
