"""Keeps the tests of this folder from starting processes and opening connections."""

from tests.support.unit_guard import no_processes_or_sockets

__all__ = ["no_processes_or_sockets"]
