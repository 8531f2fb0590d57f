"""A test cluster lists znodes in Apache's order, and production sorts them (../safeguards.md)."""

import re
from pathlib import Path

from kazoo.client import KazooClient
from tests.support.clusters import running_ensemble
from tests.support.ensembles import OURS, THEIRS
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Recording
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.common.address import split_host_port
from quorate.common.jute import pack_string
from quorate.servers.zookeeper.protocol.constants import EPHEMERAL, Op


def ephemerals(hosts: str) -> list[int]:
    """Create numbered ephemeral znodes, and return their numbers in the order of getEphemerals."""
    with RawClient(*split_host_port(hosts.split(",")[0])) as client:
        for number in range(10, 30):
            client.call(Op.CREATE, create_body(f"/e-{number}", flags=EPHEMERAL))
        (reply,) = client.call(Op.GET_EPHEMERALS, pack_string("/"))
    return [int(number) for number in re.findall(rb"/e-(\d+)", reply.body)]


def listings(kind: str, folder: Path, settings: dict[str, str] | None = None) -> list[list[int]]:
    """Return the sequence numbers of a queue's children after each new one, and then those of ``ephemerals``."""
    with running_ensemble(kind, folder, settings=settings) as hosts:
        client = KazooClient(hosts, timeout=40)
        client.start(TIMEOUT_S)
        try:
            found = []
            for _ in range(14):
                client.create("/queue/n-", sequence=True, makepath=True)
                found.append([int(name.removeprefix("n-")) for name in client.get_children("/queue")])
            return [*found, ephemerals(hosts)]
        finally:
            client.stop()
            client.close()


def test_only_the_safeguards_sort_children(recording: Recording, tmp_path: Path) -> None:
    expected = recording.responses(lambda: listings(THEIRS, tmp_path))
    assert listings(OURS, tmp_path / "test") == expected
    guarded = listings(OURS, tmp_path / "guarded", {"quorate.safeguards": "true"})
    assert guarded == [sorted(numbers) for numbers in expected] != expected
