"""Callbacks that schedule themselves again."""

from collections.abc import Callable
from functools import partial
from typing import Concatenate


def recursive[**P](function: Callable[Concatenate[Callable[..., None], P], None]) -> Callable[P, None]:
    """Decorate a nested function so that it receives itself as its first argument.

    A nested function that uses its own name forms a reference cycle with everything that it refers to, such as a
    request body. Servers rarely run the garbage collector (``runtime.loop``), so that memory would stay in use for a
    long time.
    """
    return partial(_call, function)


def _call(function: Callable[..., None], /, *arguments: object, **named: object) -> None:
    function(partial(_call, function), *arguments, **named)
