"""The machines of a run with reconfigEnabled, their ``server.N`` lines, and the zoo.cfg with which each starts."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.member import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT, address_of
from quorate.common.disk import Sync, Write
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.configuration import Address, Configuration, PeerType, ServerSpec
from quorate.servers.zookeeper.config import parser
from quorate.servers.zookeeper.config.dynamic_files import DynamicFiles
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.server.auth import digest_id

SUPER_USER: Final = "super:secret"
MOVED: Final = 1
"""The distance between a port and the port to which a reconfig moves it."""

_FOLDER: Final = "/conf"
_ZOO_CFG: Final = f"{_FOLDER}/zoo.cfg"


def server_line(sid: int, role: PeerType, quorum_moved: bool = False, others_moved: bool = False) -> ServerSpec:
    host, offset = address_of(sid), MOVED * others_moved
    quorum = Address(host, QUORUM_PORT + MOVED * quorum_moved)
    return ServerSpec(sid, quorum, Address(host, ELECTION_PORT + offset), role, Address(host, CLIENT_PORT + offset))


class Roster:
    """The initial role of each machine. Spare machines have any ids, also smaller ones than the members."""

    def __init__(self, seed: int, options: Mapping[str, Any]) -> None:
        stream = RandomStream(seed, "roster")
        voters, listed = options["voters"], options["voters"] + options["observers"]
        self.machines = tuple(range(1, listed + options["spares"] + 1))
        order = stream.shuffled(self.machines)
        lines = [
            server_line(sid, PeerType.PARTICIPANT if index < voters else PeerType.OBSERVER)
            for index, sid in enumerate(order[:listed])
        ]
        self.initial = Configuration(tuple(sorted(lines)))
        self.mover = stream.choice(self.machines)
        """The only member whose election and client ports move. Two that missed each other's move could not meet."""
        self._spares = {sid: server_line(sid, stream.choice(list(PeerType))) for sid in order[listed:]}
        self._fixed = {sid for sid in self.machines if stream.chance(0.2)}
        """The members whose zoo.cfg cannot be rewritten."""
        self._options = options

    def install(self, sid: int, files: VirtualFiles) -> None:
        """Write zoo.cfg and myid. As Apache's guide says, a spare machine lists the members and itself."""
        options = self._options
        servers = [*self.initial.servers, *([self._spares[sid]] if sid in self._spares else [])]
        lines = [
            f"dataDir={_FOLDER}",
            f"tickTime={options['tick'] // MILLISECOND}",
            f"initLimit={options['init_limit']}",
            f"syncLimit={options['sync_limit']}",
            "reconfigEnabled=true",
            "standaloneEnabled=false",
            f"DigestAuthenticationProvider.superDigest={digest_id(SUPER_USER)}",
            *[f"server.{server.id}={server}" for server in servers],
        ]
        for name, text in (("zoo.cfg", "\n".join(lines)), ("myid", str(sid))):
            for operation in (Write(name, 0, [text.encode()]), Sync(name), Sync("")):
                files.execute(operation)

    def load(self, sid: int, disk: VirtualDisk, settings: MemberConfig) -> tuple[MemberConfig, DynamicFiles]:
        """Parse the member's files. ``settings`` has the other values, some of which the parser would raise.

        Raises:
            ConfigError: The files are invalid.
            StorageError: A file cannot be read.
        """

        def read(path: str) -> bytes:
            return disk.read(path.removeprefix(f"{_FOLDER}/"))

        parsed = parser.parse(read(_ZOO_CFG), _ZOO_CFG, read, lambda at: disk.exists(at.removeprefix(f"{_FOLDER}/")))
        config = replace(
            settings,
            ensemble=parsed.ensemble,
            pending=parsed.pending,
            unlisted=parsed.unlisted,
            reconfig_enabled=parsed.reconfig_enabled,
            standalone_enabled=parsed.standalone_enabled,
            client_address=parsed.client_address,
            super_digest=parsed.super_digest,
        )
        return config, DynamicFiles(disk, config, None if sid in self._fixed else _ZOO_CFG)
