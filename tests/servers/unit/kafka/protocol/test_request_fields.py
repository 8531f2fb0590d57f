"""Every field of a request is read somewhere, or is listed here with the reason why it is not.

The search is by name, so it misses a field if another message has a field with the same name that is read. Produce
and Fetch have handwritten codecs, and are left out.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from quorate.servers import kafka
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.protocol.messages import schemas_of
from quorate.servers.kafka.protocol.schema import Field

pytestmark = pytest.mark.slow

UNREAD = {
    "AddRaftVoterRequest.ack_when_committed": "The response always follows the commit.",
    "BrokerRegistrationRequest.is_migrating_zk_broker": "Only Quorate's brokers register.",
    "FetchSnapshotRequest.max_bytes": "Only Quorate's nodes fetch snapshots, in chunks of a fixed size.",
    "FetchSnapshotRequest.replica_directory_id": "A fetch is no vote. Voters announce their directories to Paxos.",
    "JoinGroupRequest.reason": "Kafka only logs it.",
    "LeaveGroupRequest.reason": "Kafka only logs it.",
    "UnregisterControllerRequest.controller_id": "The API is not served.",
}


def names(fields: list[Field]) -> Iterator[str]:
    for field in fields:
        yield field.name
        yield from names(field.fields or [])


def test_every_request_field_is_read() -> None:
    sources = "".join(path.read_text() for path in Path(kafka.__file__).parent.rglob("*.py"))
    read = set(re.findall(r'(?:[\w\]]\[|\.get\(|\w=)"(\w+)"', sources))
    unread = set()
    for api in set(Api) - {Api.PRODUCE, Api.FETCH}:
        with suppress(KeyError):  # Most APIs that are not served have no schema.
            request = schemas_of(api)[0]
            unread |= {f"{request.name}.{name}" for name in names(request.fields) if name not in read}
    assert unread == UNREAD.keys()
