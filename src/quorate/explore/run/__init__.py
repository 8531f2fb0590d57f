"""Performs fault-free runs and experiments, and confirms the wrong ones."""
