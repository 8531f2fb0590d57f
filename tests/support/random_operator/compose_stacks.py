"""The compose files that ``ComposeFolder`` edits, each with the clients of its service."""

import json
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any
from urllib.request import Request, urlopen

import confluent_kafka
import redis
from kazoo.client import KazooClient

_ATTEMPT_S = 5


class Stack(ABC):
    """One service, whose servers each keep a copy of every item."""

    service: str

    @abstractmethod
    def services(self, ids: Mapping[str, int]) -> dict[str, Any]:
        """Return the services of a file with these servers, which are given by name."""

    @abstractmethod
    def put(self, addresses: Sequence[str], item: str) -> bool:
        """Write an item, and return whether that was acknowledged."""

    @abstractmethod
    def served(self, address: str) -> set[str]:
        """Return the items that a client of this server reads."""


class Kafka(Stack):
    """Brokers in ZooKeeper mode."""

    service = "kafka"

    def services(self, ids: Mapping[str, int]) -> dict[str, Any]:
        found: dict[str, Any] = {"zk": {"image": "zookeeper"}}
        for name, number in ids.items():
            variables = {
                "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://{name}:9092",
                "KAFKA_DEFAULT_REPLICATION_FACTOR": len(ids),
                "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": 1,
                "KAFKA_MIN_INSYNC_REPLICAS": len(ids),
            }
            found[name] = {"image": "confluentinc/cp-kafka", "environment": variables | self._mode(number, ids)}
        return found

    def _mode(self, number: int, ids: Mapping[str, int]) -> dict[str, object]:
        return {"KAFKA_BROKER_ID": number, "KAFKA_ZOOKEEPER_CONNECT": "zk:2181"}

    def put(self, addresses: Sequence[str], item: str) -> bool:
        errors: list[object] = []
        producer = confluent_kafka.Producer({"bootstrap.servers": addresses[0], "log_level": 0})
        producer.produce("items", item, on_delivery=lambda error, _: errors.append(error))
        producer.flush(_ATTEMPT_S)
        return errors == [None]

    def served(self, address: str) -> set[str]:
        options = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        options |= {"bootstrap.servers": address, "fetch.wait.max.ms": 10, "log_level": 0}
        with closing(confluent_kafka.Consumer(options)) as consumer:
            consumer.assign([confluent_kafka.TopicPartition("items", 0, 0)])
            values = []
            while (record := consumer.poll(_ATTEMPT_S)) is not None and not record.error():
                values.append(record.value() or b"")
        return {value.decode() for value in values}


class KRaft(Kafka):
    """Brokers that are the voters of a static quorum too."""

    def _mode(self, number: int, ids: Mapping[str, int]) -> dict[str, object]:
        return {
            "KAFKA_NODE_ID": number,
            "KAFKA_PROCESS_ROLES": "broker,controller",
            "KAFKA_LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093",
            "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "KAFKA_CONTROLLER_QUORUM_VOTERS": ",".join(f"{voter}@{name}:9093" for name, voter in ids.items()),
        }


class ZooKeeper(Stack):
    service = "zookeeper"

    def services(self, ids: Mapping[str, int]) -> dict[str, Any]:
        servers = " ".join(f"server.{number}={name}:2888:3888;2181" for name, number in ids.items())
        return {
            name: {"image": "zookeeper", "environment": {"ZOO_MY_ID": number, "ZOO_SERVERS": servers}}
            for name, number in ids.items()
        }

    def put(self, addresses: Sequence[str], item: str) -> bool:
        with _session(addresses[0]) as client:
            return bool(client.ensure_path(f"/{item}"))

    def served(self, address: str) -> set[str]:
        with _session(address) as client:
            return set(client.get_children("/"))


@contextmanager
def _session(address: str) -> Iterator[KazooClient]:
    with closing(KazooClient(address)) as client:
        client.start()
        try:
            yield client
        finally:
            client.stop()


class Consul(Stack):
    """The first server founds the cluster alone, and knows nothing of those that join it."""

    service = "consul"

    def services(self, ids: Mapping[str, int]) -> dict[str, Any]:
        first, *others = ids
        flags = {first: "-bootstrap"} | dict.fromkeys(others, f"-retry-join={first}")
        return {
            name: {"image": "hashicorp/consul", "command": f"agent -server -node=node{ids[name]} {flag}"}
            for name, flag in flags.items()
        }

    def put(self, addresses: Sequence[str], item: str) -> bool:
        request = Request(f"http://{addresses[0]}/v1/kv/{item}", b"", method="PUT")
        with suppress(OSError), urlopen(request, timeout=_ATTEMPT_S) as response:
            return bool(json.load(response))
        return False

    def served(self, address: str) -> set[str]:
        with suppress(OSError), urlopen(f"http://{address}/v1/kv/?keys", timeout=_ATTEMPT_S) as response:
            return set(json.load(response))
        return set()


class Redis(Stack):
    """The first server is the master, and one sentinel monitors it."""

    service = "redis"

    def services(self, ids: Mapping[str, int]) -> dict[str, Any]:
        master = next(iter(ids))
        variables = [f"REDIS_MASTER_HOST={master}", "REDIS_SENTINEL_QUORUM=1"]
        variables += ["REDIS_SENTINEL_DOWN_AFTER_MILLISECONDS=2000", "REDIS_SENTINEL_FAILOVER_TIMEOUT=5000"]
        found: dict[str, Any] = {"sentinel": {"image": "bitnami/redis-sentinel", "environment": variables}}
        for name in ids:
            role = "" if name == master else f"--replicaof {master} 6379"
            found[name] = {"image": "redis", "command": f"redis-server --appendonly yes {role}"}
        return found

    def put(self, addresses: Sequence[str], item: str) -> bool:
        replicas = len(addresses) - 1
        for address in addresses:
            with suppress(redis.RedisError), redis.Redis.from_url(f"redis://{address}") as server:
                return bool(server.set(item, 1)) and server.wait(replicas, 1000) == replicas
        return False

    def served(self, address: str) -> set[str]:
        with suppress(redis.RedisError), redis.Redis.from_url(f"redis://{address}", decode_responses=True) as server:
            return set(server.scan_iter())
        return set()


STACKS = {"kafka": Kafka(), "kraft": KRaft(), "zookeeper": ZooKeeper(), "consul": Consul(), "redis": Redis()}
