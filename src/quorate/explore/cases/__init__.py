"""Prepares the cases of a search, and gives their experiments to the scheduler."""
