"""Redpanda's image, as a Kafka broker with the same id, rack and listeners.

Source: Redpanda's documentation of ``rpk redpanda start`` and of the cluster properties.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.images.broker import Broker
from quorate.cluster.compose.server import Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.compose.text import parse_yaml
from quorate.servers.kafka.config.listeners import ADVERTISED, INTER_BROKER_NAME, LISTENERS, PROTOCOL_MAP

_SETTINGS: Final = {
    "auto_create_topics_enabled": "auto.create.topics.enable",
    "default_topic_partitions": "num.partitions",
    "default_topic_replications": "default.replication.factor",
    "group_initial_rebalance_delay": "group.initial.rebalance.delay.ms",
    "group_max_session_timeout_ms": "group.max.session.timeout.ms",
    "group_min_session_timeout_ms": "group.min.session.timeout.ms",
    "group_topic_partitions": "offsets.topic.num.partitions",
    "kafka_batch_max_bytes": "message.max.bytes",
    "log_cleanup_policy": "log.cleanup.policy",
    "log_retention_ms": "log.retention.ms",
    "log_segment_size": "log.segment.bytes",
    "rack": "broker.rack",
}
"""Maps Redpanda's properties to the equivalent Kafka settings, where those exist."""
_DEFAULTS: Final = {"group_initial_rebalance_delay": "0", "group_topic_partitions": "3"}
_SECURITY: Final = re.compile(r"enable_sasl|kafka_enable_authorization|kafka_api.*(tls|authentication).*")
_NODE_FILE, _CLUSTER_FILE = "/etc/redpanda/redpanda.yaml", "/etc/redpanda/.bootstrap.yaml"
_RPC: Final = "RPC"


class Redpanda(Broker):
    """A broker that forms a cluster with its seed servers. Replication uses Redpanda's RPC port."""

    STARTS = "redpanda|rpk|start"
    SIGNATURE = r"redpanda\s+start"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        node = self._file(_NODE_FILE).get("redpanda") or {}
        found: dict[str, Any] = _DEFAULTS | self._file(_CLUSTER_FILE) | node
        flags: dict[str, str] = {}
        # The image's script splits the arguments again, so a flag and its value may be one word.
        for name, text in re.findall(r"--([\w-]+)[=\s]+(?!--)(\S+)", " ".join(start.arguments)):
            value = text.strip("\"'")
            if name == "set":
                key, _, value = value.removeprefix("redpanda.").partition("=")
                found[key] = value
            elif name in ("node-id", "rack"):
                found[name.replace("-", "_")] = value
            else:
                flags[name] = f"{flags[name]},{value}" if name in flags else value
        for key, value in found.items():
            if (_SECURITY.fullmatch(key) and value and value != "false") or "'sasl'" in str(value):
                raise container.command_origin.error(f"Redpanda's {key} is not translated; use an image of Kafka")
        self.id = int(found.pop("node_id")) if "node_id" in found else None
        seeds = re.findall(r"([^,:]+)(?::\d+)?", flags.get("seeds", ""))
        seeds += [each.get("host", each)["address"] for each in found.pop("seed_servers", None) or ()]
        self._seeds = {container.network.address, *map(container.network.address_of, seeds)}
        bound = _listeners(flags.get("kafka-addr"), found.pop("kafka_api", None)) or {"PLAINTEXT": "0.0.0.0:9092"}
        advertised = _listeners(flags.get("advertise-kafka-addr"), found.pop("advertised_kafka_api", None))
        bound[_RPC] = advertised[_RPC] = f":{flags.get('rpc-addr', '').partition(':')[2] or 33145}"
        self.put(LISTENERS, ",".join(f"{name}://{address}" for name, address in bound.items()))
        entries = [f"{name}://{advertised.get(name, address)}" for name, address in bound.items()]
        self.put(ADVERTISED, ",".join(entries).replace("//0.0.0.0:", "//127.0.0.1:"))
        self.put(PROTOCOL_MAP, ",".join(f"{name}:PLAINTEXT" for name in bound))
        self.put(INTER_BROKER_NAME, _RPC)
        for key, value in found.items():
            if key in _SETTINGS:
                self.put(_SETTINGS[key], value)
            else:
                container.notices.append(f"{key} has no effect")

    def _file(self, path: str) -> dict[str, Any]:
        files = self.container.files
        return next(iter(parse_yaml(files.read(path), path)), {}) if files.is_file(path) else {}

    @classmethod
    def is_start(cls, call: Call) -> bool:
        return not call.arguments or "start" in " ".join([call.program, *call.arguments]).split()

    def meet(self, servers: Sequence[Server]) -> None:
        super().meet(servers)
        others = [each for each in servers if isinstance(each, Redpanda)]
        reached = set(self._seeds)
        for each in others * len(others):  # Repeat, because a seed server may list further seed servers.
            if each._seeds & reached:
                reached |= each._seeds
        self.join([each for each in others if each._seeds & reached], 0)
        copies = 3 if len(self.quorum) >= 3 else 1
        self.put("offsets.topic.replication.factor", copies)
        self.put("transaction.state.log.replication.factor", copies)
        self.put("transaction.state.log.min.isr", copies // 2 + 1)


def _listeners(flag: str | None, written: Any) -> dict[str, str]:
    """Return the address of each listener by name, from a flag or else from the entries of redpanda.yaml."""
    entries = [written] if isinstance(written, dict) else written or []
    texts = [f"{each.get('name', '')}://{each['address']}:{each['port']}" for each in entries]
    found = {}
    for text in flag.split(",") if flag else texts:
        name, _, address = text.rpartition("://")
        found[name.upper() or "PLAINTEXT"] = address if ":" in address else f"{address}:9092"
    return found
