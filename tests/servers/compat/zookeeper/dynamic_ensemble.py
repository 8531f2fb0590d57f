"""Helpers for tests that reconfigure a running ensemble of Apache ZooKeeper and Quorate members."""

import json
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from kazoo.retry import KazooRetry
from tests.servers.compat.zookeeper.mixed_ensemble import call, start
from tests.support.ensembles import Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import SMALL_JAVA, four_letter_word, free_ports, wait_until
from tests.support.zookeeper_trees import STAT, metrics
from tests.support.zookeeper_wire import Frame, RawClient, ServerClosedError, path_watch_body

from quorate.common.jute import INT, LONG, Reader, pack_buffer, pack_string
from quorate.servers.zookeeper.protocol.constants import AUTH_XID, CONFIG_NODE, Code, Op

SETTINGS = {
    "tickTime": "500",
    "initLimit": "40",
    "syncLimit": "40",
    "maxSessionTimeout": "60000",
    "preAllocSize": "64",
    "reconfigEnabled": "true",
    "DigestAuthenticationProvider.superDigest": "super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
}
SUPER_USER = b"super:test"
OBSERVER = "observer"


class Change(NamedTuple):
    """The arguments of a reconfig request. The lists are separated by commas."""

    joining: str | None = None
    leaving: str | None = None
    members: str | None = None
    version: int = -1

    @property
    def body(self) -> bytes:
        return b"".join(pack_buffer(None if text is None else text.encode()) for text in self[:3]) + LONG.pack(self[3])


class ConfigNode(NamedTuple):
    """/zookeeper/config. ``stat`` has 0 for the mtime, which each member sets anew when it joins a leader."""

    text: str
    stat: tuple[int, ...]

    @classmethod
    def of(cls, reply: Frame) -> ConfigNode:
        stat = STAT.unpack(reply.body[-STAT.size :])
        return cls(Reader(reply.body).text(), (*stat[:3], 0, *stat[4:]))

    @property
    def lines(self) -> list[str]:
        """The lines without the version."""
        return self.text.splitlines()[:-1]

    @property
    def version(self) -> int:
        return int(self.text.rpartition("=")[2], 16)


def set_members(member: Member, lines: Sequence[str]) -> None:
    """Replace the member list in the zoo.cfg of a stopped member."""
    replaced = ("server.", "version=", "dynamicConfigFile=")
    kept = [line for line in member.config.read_text().splitlines() if not line.startswith(replaced)]
    member.config.write_text("\n".join([*kept, *lines, ""]))


def server_line(member: Member, role: str = "participant", host: str = "") -> str:
    host = host or (f"[{member.host}]" if ":" in member.host else member.host)
    return f"server.{member.sid}={host}:{member.quorum_port}:{member.election_port}:{role};{member.client_port}"


def server_lines(*members: Member, role: str = "participant") -> str:
    return ",".join(server_line(member, role) for member in members)


def sids(*members: Member) -> str:
    return ",".join(str(member.sid) for member in members)


def absent_server(sid: int, role: str = "participant") -> str:
    quorum, election, client = free_ports(3)
    return f"server.{sid}=127.0.0.1:{quorum}:{election}:{role};{client}"


@contextmanager
def session(member: Member, super_user: bool = False) -> Iterator[RawClient]:
    with RawClient(member.host, member.client_port) as client:
        if super_user:
            client.call(Op.AUTH, INT.pack(0) + pack_string("digest") + pack_buffer(SUPER_USER), AUTH_XID)
        yield client
        with suppress(ServerClosedError):
            client.call(Op.CLOSE_SESSION)


def read_config(member: Member) -> ConfigNode:
    with session(member) as client:
        call(client, Op.SYNC, pack_string("/"))
        return ConfigNode.of(client.call(Op.GET_DATA, path_watch_body(CONFIG_NODE))[-1])


def dynamic_files(member: Member) -> dict[str, bytes]:
    """Return the contents of a member's dynamic files by suffix: a version, or "next"."""
    paths = member.config.parent.glob(f"{member.config.name}.dynamic.*")
    return {path.suffix[1:]: path.read_bytes() for path in paths if path.suffix != ".tmp"}


def has_logged(member: Member, part: bytes) -> bool:
    return any(part in log.read_bytes() for log in member.folder.glob("version-2/log.*"))


class DynamicEnsemble(Ensemble):
    """An ensemble with reconfigEnabled, whose members are started and added as a test goes."""

    def __init__(
        self,
        kinds: dict[int, str],
        folder: Path,
        settings: dict[str, str] | None = None,
        hosts: Sequence[str] = (),
        java_options: Sequence[str] = SMALL_JAVA,
    ) -> None:
        """Create the members, whose kinds are given by sid."""
        super().__init__(
            list(kinds.values()),
            folder,
            {**SETTINGS, **(settings or {})},
            hosts=hosts,
            java_options=java_options,
            sids=list(kinds.keys()),
        )
        self._admin_ports: dict[int, int] = {}

    @property
    def running(self) -> list[Member]:
        return [member for member in self.members if member.process.alive]

    def enable_admin_servers(self, *members: Member) -> None:
        """Give these members an AdminServer, whose reports ``assert_agreement`` then compares."""
        for member in members:
            (port,) = free_ports(1)
            self._admin_ports[member.sid] = port
            with member.config.open("a") as file:
                file.write(f"admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={port}\n")

    def found(self, *members: Member) -> None:
        """Start the first members."""
        for member in members:
            set_members(member, [server_line(listed) for listed in members])
        start(*members)

    def attach(self, *members: Member) -> None:
        """Start new members with the current list and their own line. They follow without a vote."""
        current = read_config(self.leader()).lines
        for member in members:
            set_members(member, [*current, server_line(member)])
        start(*members)

    def change(self, via: Member, change: Change, disconnects: bool = False) -> ConfigNode:
        """Make a change through a member, and wait until all running members have it.

        ``disconnects`` says that the response may be lost, because the leader or the member's role changes.
        """
        before = read_config(via).version
        reply = None
        with session(via, super_user=True) as client:
            try:
                reply = client.call(Op.RECONFIG, change.body)[-1]
            except ServerClosedError:
                assert disconnects, f"member {via.sid} ({via.kind}) closed the connection at {change}"
        assert reply is None or reply.err == 0, f"{change}: error {reply.err}"
        node = self.settle(before)
        assert reply is None or ConfigNode.of(reply) == node
        return node

    def settle(self, after: int = 0) -> ConfigNode:
        """Wait until all running members have their role in one configuration, whose version exceeds ``after``."""
        members = self.running
        nodes: list[ConfigNode] = []

        def settled() -> bool:
            assert self.running == members, "a member has exited"
            if not all(member.mode for member in members):
                return False
            try:
                nodes[:] = [read_config(member) for member in members]
            except OSError, ServerClosedError:
                return False
            if len({node.version for node in nodes}) > 1 or nodes[0].version <= after:
                return False
            modes = [member.mode for member in members]
            roles = [_role(nodes[0], member) for member in members]
            allowed = {"participant": ("leader", "follower"), OBSERVER: (OBSERVER,), "": ("follower",)}
            return modes.count("leader") == 1 and all(
                map(lambda mode, role: mode in allowed[role], modes, roles, strict=False)
            )

        wait_until(settled, TIMEOUT_S, "all members serve in the new configuration")
        assert nodes == nodes[:1] * len(nodes)
        self.assert_agreement(nodes[0])
        return nodes[0]

    def assert_agreement(self, node: ConfigNode) -> None:
        """Assert that the files and the reports of all running members show this configuration."""
        roles = [_role(node, member) for member in self.running]
        expected = {
            "learners": len(roles) - 1,
            "synced_followers": len(roles) - 1 - roles.count(OBSERVER),
            "synced_non_voting_followers": roles.count(""),
            "synced_observers": roles.count(OBSERVER),
            "quorum_size": node.text.count(":participant"),
        }
        leader = self.leader()
        wait_until(
            lambda: {key: str(value) for key, value in expected.items()}.items() <= metrics(leader).items(),
            TIMEOUT_S,
            f"mntr of leader {leader.sid} ({leader.kind}) has {expected}",
        )
        views = []
        for member, role in zip(self.running, roles, strict=True):
            _assert_stored(member, node)
            assert four_letter_word(member.host, member.client_port, "conf").endswith(
                f"electionPort={member.election_port}\nquorumPort={member.quorum_port}\n"
                f"peerType={int(role == OBSERVER)}\nmembership: \n{node.text}"
            ), f"conf of member {member.sid} ({member.kind})"
            if member.sid in self._admin_ports:
                views.append(self._admin(member, "voting_view"))
                state = self._admin(member, "zabstate")
                assert (state["myid"], state["voting"]) == (member.sid, role == "participant"), (member.kind, state)
        assert views == views[:1] * len(views)

    def _admin(self, member: Member, command: str) -> dict[str, object]:
        with urlopen(
            f"http://127.0.0.1:{self._admin_ports[member.sid]}/commands/{command}", timeout=TIMEOUT_S
        ) as reply:
            return dict(json.load(reply))


def assert_refused(ensemble: DynamicEnsemble, via: Member, cases: dict[Change, Code]) -> None:
    """Assert the code of each change, and that no member's node or files change.

    The session has no rights, which is the last check. So a change that passes all others is not made either.
    """

    def state() -> list[object]:
        return [(read_config(one), dynamic_files(one), one.config.read_bytes()) for one in ensemble.running]

    before = state()
    with session(via) as client:
        codes = {change: client.call(Op.RECONFIG, change.body)[-1].err for change in cases}
    assert codes == cases, f"the leader is {ensemble.leader().kind}"
    assert state() == before


def _role(node: ConfigNode, member: Member) -> str:
    """Return the role in a member's line, or an empty string if it has none."""
    lines = [line for line in node.lines if line.startswith(f"server.{member.sid}=")]
    return lines[0].partition(";")[0].rpartition(":")[2] if lines else ""


def _assert_stored(member: Member, node: ConfigNode) -> None:
    version = f"{node.version:x}"
    wait_until(
        lambda: f"dynamicConfigFile={member.config}.dynamic.{version}" in member.config.read_text().splitlines(),
        TIMEOUT_S,
        f"zoo.cfg of member {member.sid} ({member.kind}) names version {version}",
    )
    stored = Path(f"{member.config}.dynamic.{version}").read_text()
    assert stored == "\n".join(sorted(node.lines)), f"member {member.sid} ({member.kind}) has {stored}"


class Writer(threading.Thread):
    """A kazoo session that holds an ephemeral node and creates nodes without pause."""

    def __init__(self, addresses: str, root: str) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[str] = []
        self.root = root
        self.stopping = threading.Event()
        self.client = KazooClient(addresses, timeout=60, connection_retry=KazooRetry(-1, 0.05, max_delay=0.2))
        self.client.start(TIMEOUT_S)
        self.client.create(f"{root}/alive", ephemeral=True, makepath=True)
        self._session = self.client.client_id[0]

    def run(self) -> None:
        while not self.stopping.wait(0.01):
            with suppress(ConnectionLoss):
                self.acknowledged.append(self.client.create(f"{self.root}/n-", sequence=True))

    def assert_nothing_lost(self) -> None:
        """Wait for further writes, and check the session, its ephemeral node and all acknowledged writes."""
        count = len(self.acknowledged) + 3
        wait_until(lambda: len(self.acknowledged) >= count or not self.is_alive(), TIMEOUT_S, "writes succeed")
        assert self.is_alive(), "a write failed with another error than ConnectionLoss"
        written = self.acknowledged[:]
        assert len(set(written)) == len(written), "a sequence number was given twice"
        assert set(written) <= {f"{self.root}/{name}" for name in self.client.get_children(self.root)}
        assert self.client.exists(f"{self.root}/alive").ephemeralOwner == self._session == self.client.client_id[0]


@contextmanager
def writers(ensemble: Ensemble, count: int = 3) -> Iterator[list[Writer]]:
    """Keep the ensemble under write load. The clients know the addresses of all its past and future members."""
    started: list[Writer] = []
    try:
        for number in range(count):
            started.append(Writer(ensemble.addresses, f"/writer-{number}"))
            started[-1].start()
        yield started
    finally:
        for writer in started:
            writer.stopping.set()
        for writer in started:
            writer.join(5)
            writer.client.stop()
            writer.client.close()
