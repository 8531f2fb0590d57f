"""Imports a simulation by its location, ``module:attribute``."""

from importlib import import_module

from quorate.errors import UsageError
from quorate.simulation.engine.result import Simulation


def import_location(place: str) -> Simulation:
    """The simulation at ``module:attribute``. Raises UsageError if there is none."""
    module, _, attribute = place.partition(":")
    try:
        simulation: Simulation = getattr(import_module(module), attribute)
    except (ImportError, AttributeError, ValueError) as error:
        raise UsageError(f"no simulation at {place}: {error}") from None
    return simulation
