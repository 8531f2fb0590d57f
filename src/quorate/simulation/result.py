"""The earlier import path of ``engine.result``, kept for users' own simulations."""

from quorate.simulation.engine.result import InvariantError, Result, Simulation

Violation = InvariantError

__all__ = ["Result", "Simulation", "Violation"]
