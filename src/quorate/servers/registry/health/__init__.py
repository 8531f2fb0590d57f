"""Health checks, heartbeats and the expiry of instances."""
