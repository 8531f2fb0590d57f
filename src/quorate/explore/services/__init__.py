"""The services that the search supports. Each has a module with its ``ServiceTraits`` and its ``Store``."""

from collections.abc import Mapping
from typing import Final

from quorate.explore.common.footprints import Catalog, Footprint, named_footprint, sql_footprint
from quorate.explore.services.consul import Consul
from quorate.explore.services.eureka import Eureka
from quorate.explore.services.kafka import Kafka
from quorate.explore.services.messages import Outgoing
from quorate.explore.services.mysql import MySql
from quorate.explore.services.postgres import Postgres
from quorate.explore.services.redis import Redis
from quorate.explore.services.sentinel import Sentinel
from quorate.explore.services.traits import ServiceTraits
from quorate.explore.services.zookeeper import ZooKeeper
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request

SERVICES: Final[Mapping[str, ServiceTraits]] = {
    "postgres": Postgres(),
    "mysql": MySql(),
    "kafka": Kafka(),
    "redis": Redis(),
    "sentinel": Sentinel(),
    "zookeeper": ZooKeeper(),
    "consul": Consul(),
    "eureka": Eureka(),
}
"""The services that a scenario can name, and whose data the search compares."""
SQL_SERVICES: Final = tuple(name for name, traits in SERVICES.items() if traits.is_sql)

_PROTOCOLS: Final = {**SERVICES, "http": Outgoing(), "smtp": Outgoing()}
_DEFAULT: Final = ServiceTraits()


def traits_of(service: str) -> ServiceTraits:
    """Return the traits of a service or of another protocol. An unknown protocol has the defaults."""
    return _PROTOCOLS.get(service, _DEFAULT)


def footprint_of(service: str, request: Request, catalog: Catalog) -> Footprint:
    """Return the footprint of a request. It is empty if the request touches no data, as BEGIN or a ping."""
    traits = traits_of(service)
    if isinstance(request, SqlRequest):
        return sql_footprint(service, request, catalog, traits.system_tables)
    names = traits.touched_names(request)
    return named_footprint(service, (), names) if request.write else named_footprint(service, names, ())
