"""Makes the bank fixtures available to the tests of this folder."""

from tests.libraries.support.bank_fixtures import bank, decisions, log_store, servers

__all__ = ["bank", "decisions", "log_store", "servers"]
