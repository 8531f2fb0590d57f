"""Imports a simulation by its location, ``module:attribute``."""

from importlib import import_module

from lab.simulation.engine.result import Simulation
from quorate.errors import UsageError


def import_simulation(location: str) -> Simulation:
    """Import and return the simulation at ``module:attribute``.

    Raises:
        UsageError: the module or attribute does not exist.
    """
    module, _, attribute = location.partition(":")
    try:
        simulation: Simulation = getattr(import_module(module), attribute)
    except (ImportError, AttributeError, ValueError) as error:
        raise UsageError(f"no simulation at {location}: {error}") from None
    return simulation
