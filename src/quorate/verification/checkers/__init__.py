"""Checkers that compare a history with a consistency model."""
