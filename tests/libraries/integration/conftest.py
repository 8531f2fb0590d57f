"""Makes the ensemble fixture available to the tests of this folder."""

from tests.support.ensemble_fixture import ensemble

__all__ = ["ensemble"]
