"""The registry's replicated state: its records, the transactions that change them, and each member's copy."""
