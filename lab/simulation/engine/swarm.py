"""Helpers for the options of every simulation: validation, and reductions for the shrinker.

Each seed enables a random subset of the fault kinds (swarm testing), or replays a given schedule.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from quorate.errors import UsageError


def complete(
    draw: Callable[[int], dict[str, Any]], faults: Sequence[str], seed: int, changes: Mapping[str, object] | None
) -> dict[str, Any]:
    """Return the seed's options with ``changes`` applied.

    Raises:
        UsageError: an option is unknown, or its value has the wrong type or range.
    """
    options = draw(seed)
    for name, value in (changes or {}).items():
        if name not in options:
            raise UsageError(f"unknown simulation option {name!r}: expected one of {', '.join(options)}")
        expected = options[name]
        if name == "schedule":
            fits = value is None or isinstance(value, list)
        elif isinstance(expected, bool | str):
            fits = isinstance(value, type(expected))
        elif isinstance(expected, float):
            fits = isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= 1
        elif isinstance(expected, list):
            fits = isinstance(value, list) and all(item in faults for item in value)
        else:
            fits = isinstance(value, int) and not isinstance(value, bool) and value >= 0
        if not fits:
            raise UsageError(f"simulation option {name}: invalid value {value!r}, expected for example {expected!r}")
        options[name] = value
    return options


class Reductions:
    """The reductions of a run's options, the most drastic first.

    Unless the options have a fixed schedule, the list starts with the reductions that inject fewer faults.
    """

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._options = options
        self.found: list[tuple[str, dict[str, Any]]] = []
        enabled = list(options["enabled"])
        if options["schedule"] is not None:
            return
        if len(enabled) > 1:
            self.add("first half of the faults", enabled=enabled[: len(enabled) // 2])
            self.add("second half of the faults", enabled=enabled[len(enabled) // 2 :])
        for fault in enabled:
            self.add(f"without {fault}", enabled=[other for other in enabled if other != fault])
        if options["faults"] > 1:
            self.add("half as many faults", faults=options["faults"] // 2)

    def add(self, text: str, **values: Any) -> None:
        """Add a reduction, unless it changes no option."""
        if any(self._options[name] != value for name, value in values.items()):
            self.found.append((text, {**self._options, **values}))
