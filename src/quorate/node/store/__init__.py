"""The process of ``quorate serve``: a member of the key-value store."""
