"""The process of ``quorate txn serve``."""
