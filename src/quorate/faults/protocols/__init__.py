"""One module for each service, with its ``adapter.Adapter`` and its ``adapter.Protocol``."""

from quorate.faults.adapter import Protocol


def load(service: str) -> Protocol:
    """Return the protocol of one of ``faults.SERVICES``. A process imports only the protocols that it uses."""
    match service:
        case "kafka":
            from quorate.faults.protocols.kafka import PROTOCOL
        case "zookeeper":
            from quorate.faults.protocols.zookeeper import PROTOCOL
        case "consul":
            from quorate.faults.protocols.consul import PROTOCOL
        case "kv":
            from quorate.faults.protocols.kv import PROTOCOL
        case "redis":
            from quorate.faults.protocols.redis import PROTOCOL
        case "postgres":
            from quorate.faults.protocols.postgres import PROTOCOL
        case "mysql":
            from quorate.faults.protocols.mysql import PROTOCOL
        case "http":
            from quorate.faults.protocols.http import PROTOCOL
        case _:
            raise KeyError(service)
    return PROTOCOL
