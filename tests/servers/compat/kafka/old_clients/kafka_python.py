"""Runs the commands of test_old_clients.py with kafka-python 2.0.2, which has no idempotence or transactions."""

import sys
from collections.abc import Iterable
from contextlib import closing
from typing import Any

import six.moves  # type: ignore[import-untyped]

sys.modules["kafka.vendor.six.moves"] = six.moves  # Python no longer imports this from the client's own copy of six.

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition, __version__
from kafka.admin import ConfigResource, NewPartitions, NewTopic

settings: dict[str, Any] = {}


def connect(address: str, mechanism: str = "", user: str = "", password: str = "") -> None:
    settings.clear()
    settings.update(bootstrap_servers=address, api_version_auto_timeout_ms=60_000)
    if mechanism:
        settings.update(security_protocol="SASL_PLAINTEXT", sasl_mechanism=mechanism)
        settings.update(sasl_plain_username=user, sasl_plain_password=password)


def produce(topic: str, codec: str, *values: str) -> None:
    compression = None if codec == "none" else codec
    with closing(KafkaProducer(**settings, compression_type=compression, acks="all")) as producer:
        for sent in [producer.send(topic, value.encode(), partition=0) for value in values]:
            sent.get()


def consume(topic: str, group: str, count: str) -> list[str]:
    options = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "session_timeout_ms": 60_000}
    with closing(KafkaConsumer(topic, **settings, **options, group_id=group)) as consumer:
        values = [next(consumer).value.decode() for _ in range(int(count))]
        consumer.commit()
    return values


def administer(admin: Any, command: str, name: str = "", argument: str = "") -> Iterable[object]:
    match command:
        case "create-topic":
            admin.create_topics([NewTopic(name, 1, 1)])
        case "add-partition":
            admin.create_partitions({name: NewPartitions(2)})
        case "set-retention":
            admin.alter_configs([ConfigResource("TOPIC", name, {"retention.ms": argument})])
        case "get-retention":
            (response,) = admin.describe_configs([ConfigResource("TOPIC", name, {"retention.ms": None})])
            return [entry[1] for *_, entries in response.resources for entry in entries]
        case "list-topics":
            return list(admin.list_topics())
        case "delete-topic":
            admin.delete_topics([name])
        case "list-groups":
            return [group for group, _ in admin.list_consumer_groups()]
        case "describe-group":
            return [group.state for group in admin.describe_consumer_groups([name])]
        case "get-offset":
            return [admin.list_consumer_group_offsets(name)[TopicPartition(argument, 0)].offset]
        case "delete-group":
            admin.delete_consumer_groups([name])
        case _:
            raise ValueError(f"unknown command {command}")
    return []


def run(command: str, *arguments: str) -> Iterable[object]:
    match command:
        case "connect":
            connect(*arguments)
        case "produce":
            produce(*arguments)
        case "consume":
            return consume(*arguments)
        case _:
            with closing(KafkaAdminClient(**settings)) as admin:
                return administer(admin, command, *arguments)
    return []


if __name__ == "__main__":
    assert __version__ == "2.0.2"
    for line in sys.stdin:
        try:
            words = ["ok", *map(str, run(*line.split()))]
        except Exception as error:
            words = ["error", repr(error)]
        sys.stdout.write(" ".join(words) + "\n")
        sys.stdout.flush()
