"""Checkers of operation histories, for simulated and real systems, and the conformance kit for participants."""
