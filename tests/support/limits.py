"""The time limit of the tests' waits."""

TIMEOUT_S = 180
"""Seconds to wait for work that must succeed. A passing test never waits this long, even on a busy machine.

It is below pytest's limit for a whole test, so that a failure names the wait. A limit that is expected to expire, or
whose value is part of what a test proves, is defined beside that test.
"""
