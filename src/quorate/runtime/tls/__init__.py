"""TLS contexts, Java key stores and encrypted streams."""
