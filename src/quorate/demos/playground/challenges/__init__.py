"""The playgrounds, and their challenges."""

from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from typing import Any, Final

from quorate.demos.playground.world import World

MODULES: Final = {
    "2pc": "two_phase_commit",
    "optimistic": "optimistic",
    "paxos": "paxos",
    "zab": "zab",
    "kafka": "kafka",
    "sentinel": "sentinel",
    "registry": "registry",
}
"""The module of each playground in this package, by the name of its demo."""


@dataclass(frozen=True)
class Challenge[W: World]:
    """A goal for the reader.

    ``start`` and ``solution`` are scripts: moves, separated by spaces. In a script, ``deliver`` delivers messages until
    none is in flight, and ``run`` also lets time pass until the nodes are idle.

    Attributes:
        title: The name of the challenge.
        task: The goal, as the page states it.
        hint: A first idea.
        insight: The explanation that appears when the challenge is solved.
        is_solved: Whether the goal is reached.
        start: The moves that are made for the reader.
        solution: The moves that follow them.
    """

    title: str
    task: str
    hint: str
    insight: str
    is_solved: Callable[[W], object]
    start: str
    solution: str


@dataclass(frozen=True)
class Playground[W: World]:
    """A protocol's world, the guarantee that it checks, how to begin, and how it differs from Quorate's servers."""

    world: type[W]
    guarantee: str
    first_move: str
    note: str
    challenges: tuple[Challenge[W], ...]


def load(name: str) -> Playground[Any]:
    """Return a playground of ``MODULES``. Only its own cores are imported, because a browser has to compile them."""
    playground: Playground[Any] = import_module(f"{__name__}.{MODULES[name]}").PLAYGROUND
    return playground
