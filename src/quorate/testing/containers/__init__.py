"""Replacements for the classes of testcontainers 4, which need no Docker."""
