"""Client connections, users, publish/subscribe and metrics."""
