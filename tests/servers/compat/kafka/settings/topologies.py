"""Markers for a test of both topologies, of which CI runs one. ``make soak`` runs the other."""

import pytest

TOPOLOGIES = ("combined", "separate")
"""The names of the values of the fixture ``controllers``."""


def _in_ci(topology: str) -> pytest.MarkDecorator:
    cases = [
        pytest.param(controllers, id=name, marks=() if name == topology else pytest.mark.soak)
        for controllers, name in enumerate(TOPOLOGIES)
    ]
    return pytest.mark.parametrize("controllers", cases, indirect=True)


combined_in_ci, separate_in_ci = map(_in_ci, TOPOLOGIES)
