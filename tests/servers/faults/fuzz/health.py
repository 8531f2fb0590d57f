"""Checks that a ZooKeeper ensemble is still healthy after a test has sent it hostile input."""

import re
from pathlib import Path

from tests.support.ensembles import Ensemble, Member
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, create_body, path_version_body, path_watch_body

from quorate.servers.zookeeper.protocol.constants import Op

MEBIBYTE = 1 << 20


def resident(member: Member) -> int:
    """Return the resident memory of the member's process in bytes."""
    status = Path(f"/proc/{member.process.pid}/status").read_text()
    found = re.search(r"VmRSS:\s+(\d+) kB", status)
    assert found is not None
    return int(found[1]) * 1024


def assert_serves(member: Member) -> None:
    """Check that a client can create, read and delete a znode on this member."""
    path = f"/works-{member.sid}"
    with RawClient(member.host, member.client_port) as client:
        assert client.call(Op.CREATE, create_body(path, b"data"))[-1].err == 0
        assert client.call(Op.GET_DATA, path_watch_body(path))[-1].body.startswith(b"\0\0\0\4data")
        assert client.call(Op.DELETE, path_version_body(path))[-1].err == 0
        assert client.call(Op.CLOSE_SESSION)[-1].err == 0


def assert_healthy(ensemble: Ensemble, before: dict[int, int], growth: int) -> None:
    """Check that all members serve the same data, grew by less than ``growth`` bytes and logged no traceback."""
    for member in ensemble.members:
        assert member.process.alive, member.process.output()[-3000:]
        member.wait_serving()
    ensemble.wait_converged()
    for member in ensemble.members:
        assert_serves(member)
        output = member.process.output()
        assert "Traceback" not in output, output[output.index("Traceback") - 500 :][:3000]
        wait_until(
            # The default binds it.
            lambda member=member: resident(member) - before[member.sid] < growth,  # type: ignore[misc]
            60,
            f"member {member.sid} holds less than {growth >> 20} MiB more than {before[member.sid] >> 20} MiB",
        )
