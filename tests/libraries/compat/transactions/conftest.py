"""Makes the bank and Kafka fixtures available to the tests of this folder."""

from tests.libraries.compat.transactions.kafka_shop import broker, shop
from tests.libraries.support.bank_fixtures import bank, decisions, log_store, servers

__all__ = ["bank", "broker", "decisions", "log_store", "servers", "shop"]
