"""Makes the bank and Kafka fixtures available to the tests of this folder."""

from tests.libraries.compat.transactions.kafka_shop import broker, shop
from tests.libraries.support.bank_fixtures import bank, decisions, servers

__all__ = ["bank", "broker", "decisions", "servers", "shop"]
