"""Users' own simulations can import their interface from the path that the documentation has shown."""

from quorate.simulation import result
from quorate.simulation.engine.result import InvariantError, Result, Simulation


def test_the_earlier_import_path_still_works() -> None:
    assert (result.Simulation, result.Result, result.Violation) == (Simulation, Result, InvariantError)
