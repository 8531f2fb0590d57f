"""The operator's view of transactions, and manual resolution."""
