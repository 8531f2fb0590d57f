"""Kafka's own classes parse every version of every message that Quorate writes, and serialize it to the same bytes."""

import re
import subprocess
from importlib import import_module
from itertools import product
from random import Random

import pytest
from tests.servers.unit.kafka.protocol.random_messages import message
from tests.support.kafka import java, why_no_apache

from quorate.servers.kafka.protocol.apis import VERSIONS
from quorate.servers.kafka.protocol.messages import pack
from quorate.servers.kafka.protocol.schema import schema
from quorate.servers.kafka.protocol.schemas import AREAS

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

TIMES = 3
GROUPS, TRANSACTIONS, CLIENTS, METADATA = (
    "org.apache.kafka.coordinator.group.generated.",
    "org.apache.kafka.coordinator.transaction.generated.",
    "org.apache.kafka.common.message.",
    "org.apache.kafka.common.metadata.",
)
CLIENT_RECORDS = (
    "ConsumerProtocol",
    "DefaultPrincipalData",
    "EndTxnMarker",
    "KRaftVersion",
    "Snapshot",
    "Voters",
)


def kind(area: str, name: str) -> str:
    """Return the message type for the Java program: request or response with its API key, or a record's class."""
    for kind in ("Request", "Response"):
        if name.endswith(kind):
            key = next(api for api in VERSIONS if api.name.title().replace("_", "") == name.removesuffix(kind))
            return f"{kind.lower()} {key:d}"
    if area == "metadata":
        package = METADATA
    elif name.startswith(CLIENT_RECORDS):
        package = CLIENTS
    else:
        package = TRANSACTIONS if name.startswith("Transaction") else GROUPS
    return f"{package}{name} 0"


def test_messages_round_trip_through_kafka_classes() -> None:
    given: list[tuple[str, int, str]] = []
    lines = []
    for area in AREAS:
        random = Random(area)
        source = import_module(f"quorate.servers.kafka.protocol.schemas.{area}").TABLE
        for name in re.findall(r"^(\w+) \d", source, re.MULTILINE):
            table = schema(name)
            for version, _ in product(range(table.first, table.last + 1), range(TIMES)):
                written = pack(name, version, message(random, name, version))[2:].hex()
                given.append((name, version, written))
                # A key's version identifies its record type, and Kafka's class has only one version.
                lines.append(f"{kind(area, name)} {0 if name.endswith('Key') else version} {written}")
    run = subprocess.run(java("Messages"), input="\n".join(lines), capture_output=True, text=True, check=True)
    results = run.stdout.splitlines()
    assert len(results) == len(given)
    wrong = [(*row, result) for row, result in zip(given, results, strict=True) if row[2] != result]
    assert not wrong, wrong[:3]
