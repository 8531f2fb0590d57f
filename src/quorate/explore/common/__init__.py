"""The values and helpers that all phases of the search share."""
