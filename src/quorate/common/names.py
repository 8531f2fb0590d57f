"""The interface through which code without I/O looks up host names."""

from collections.abc import Callable

Resolve = Callable[[str, Callable[[list[str]], None]], None]
"""Looks up a name, and calls back with its IP addresses. There are none if the lookup has failed."""


def no_dns(name: str, done: Callable[[list[str]], None]) -> None:
    """A ``Resolve`` for a network without DNS. It returns the host's name as its address."""
    done([name])
