"""The store's wire protocol, commands and results."""
