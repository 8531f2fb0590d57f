"""The random operator's driver for ZooKeeper, ours or Apache's."""

import contextlib
from collections.abc import Collection
from pathlib import Path

from tests.support.processes import apache_command
from tests.support.random_operator.servers import ATTEMPT_S, HOST, Servers
from tests.support.random_operator.system import System
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_watch_body

from quorate.common.jute import Reader, pack_string
from quorate.servers.zookeeper.protocol.constants import Op

_SNAP_COUNT = 10
_SETTINGS = ("tickTime=500", "initLimit=20", "syncLimit=20", "4lw.commands.whitelist=*", "admin.enableServer=false")
_NODE_EXISTS = -110


class ZooKeeper(Servers):
    """Members with a separate ``dataLogDir``, several snapshots, and no reconfiguration. One member is standalone."""

    volumes = ("data", "log")
    lost_quorum = r"`rm \S+quorate\.superblock`"

    def __init__(self, root: Path, system: System, size: int = 3, *, apache: bool = False) -> None:
        super().__init__(root, system, size)
        self._apache = apache

    def empty_members_vote(self, count: int) -> bool:
        return True

    def green(self) -> bool:
        """Review each history that was set aside. The invariants say whether a write is missing."""
        for node in self.members:
            for marker in self.volume(node, "data").glob("set-aside-0x*/UNREVIEWED"):
                marker.unlink()
        return super().green()

    def file(self, node: int) -> Path:
        return self.root / f"{node}.cfg"

    def write_file(self, node: int) -> None:
        lines = [*_SETTINGS, f"snapCount={_SNAP_COUNT}", "preAllocSize=64", f"clientPort={self.port(node)}"]
        lines += [f"dataDir={self.volume(node, 'data')}", f"dataLogDir={self.volume(node, 'log')}"]
        for member in self.members if len(self.members) > 1 else ():
            lines.append(f"server.{member}={self.address(member, 'quorum')}:{self.port(member, 'election')}")
        self.file(node).write_text("\n".join([*lines, ""]))

    def command(self, node: int) -> list[str]:
        """Write ``myid`` too, as the entry point of a container does."""
        (self.volume(node, "data") / "myid").write_text(f"{node}\n")
        return apache_command(self.file(node)) if self._apache else ["quorate", "zookeeper", str(self.file(node))]

    def found(self) -> None:
        self.configure()
        for node in self.members:
            self.launch(node)
        self.must(lambda: self._create(*[f"ballast-{n}" for n in range(2 * _SNAP_COUNT)]), "the first writes")

    def _connect(self, node: int) -> RawClient:
        return RawClient(HOST, self.port(node), timeout=ATTEMPT_S)

    def _create(self, *names: str) -> bool:
        for node in filter(self.running, self.members):
            with contextlib.suppress(OSError, ServerClosedError), self._connect(node) as client:
                codes = {client.call(Op.CREATE, create_body(f"/{name}"))[-1].err for name in names}
                return codes <= {0, _NODE_EXISTS}
        return False

    def write(self, number: int) -> set[str]:
        item = f"item-{number:04}"
        return {item} if self._create(item) else set()

    def read(self, node: int, items: Collection[str]) -> dict[str, bool]:
        with contextlib.suppress(OSError, ServerClosedError), self._connect(node) as client:
            synced = client.call(Op.SYNC, pack_string("/"))[-1]
            response = client.call(Op.GET_CHILDREN, path_watch_body("/"))[-1]
            if not synced.err and not response.err:
                reader = Reader(response.body)
                found = {reader.string() for _ in range(reader.int32())}
                return {item: item in found for item in items}
        return {}

    def recover(self, survivor: int) -> None:
        """Accept the loss of the writes that only the logs in an empty mount point had."""
        for node in self.members:
            (self.volume(node, "data") / "quorate.superblock").unlink(missing_ok=True)

    def grow(self, node: int) -> None:
        self.configure()
        self.restart(*reversed(self.members))

    def shrink(self, node: int) -> None:
        self.stop(node)
        self.configure()
        if len(self.members) == 1 and not self._apache:
            self.stop(self.members[0])
            self.execute("quorate", "member", "force", self.file(self.members[0]))
        self.restart(*self.members)
