"""Callbacks that schedule themselves again."""

from collections.abc import Callable
from typing import Concatenate, ParamSpec

_P = ParamSpec("_P")


def recursive(function: Callable[Concatenate[Callable[..., None], _P], None]) -> Callable[_P, None]:
    """A decorator that passes a nested function to itself as its first argument.

    A nested function that uses its own name forms a reference cycle with all that it refers to, such as the body of a
    request. Servers seldom run the garbage collector (``runtime.loop``), so that memory would stay in use for long.
    """

    def call(*arguments: _P.args, **named: _P.kwargs) -> None:
        function(recursive(function), *arguments, **named)

    return call
