"""The replicated state of the store."""
