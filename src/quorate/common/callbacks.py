"""Callbacks that schedule themselves again."""

from collections.abc import Callable
from typing import Concatenate, ParamSpec

_P = ParamSpec("_P")


def recursive(function: Callable[Concatenate[Callable[..., None], _P], None]) -> Callable[_P, None]:
    """Decorate a nested function so that it receives itself as its first argument.

    A nested function that uses its own name forms a reference cycle with everything that it refers to, such as a
    request body. Servers rarely run the garbage collector (``runtime.loop``), so that memory would stay in use for a
    long time.
    """

    def call(*arguments: _P.args, **named: _P.kwargs) -> None:
        function(recursive(function), *arguments, **named)

    return call
