"""ZooKeeper. The znodes hold 100 bytes each, and are written in multis of 100."""

import collections
from collections.abc import Iterable, Sequence
from pathlib import Path

from kazoo.client import KazooClient, TransactionRequest
from kazoo.security import OPEN_ACL_UNSAFE, make_acl
from tests.support.ensembles import OURS, Ensemble
from tests.support.processes import four_letter_word, wait_until
from tests.support.zookeeper_wire import RawClient, create_body, path_watch_body

from benchmarks.growth.measurement import TIMEOUT_S
from benchmarks.growth.service import Data, Service
from quorate.common.jute import pack_string
from quorate.servers.zookeeper.protocol.constants import Op

_DIRECTORY = 1000
_MULTI = 100
_IN_FLIGHT = 4
_VALUE = bytes(100)
_SESSION_MS = int(1000 * TIMEOUT_S)
_SETTINGS = {"maxClientCnxns": "0", "maxSessionTimeout": str(_SESSION_MS), "clientPortListenBacklog": "1024"}
_EPHEMERAL, _RECURSIVE = 1, (1).to_bytes(4)
"""The flag of a create request, and the mode of addWatch."""


class ZooKeeper(Service):
    def start(self, folder: Path, members: int = 1, prefix: Sequence[str] = ()) -> None:
        # Three members take a few snapshots at every size, and their log is too short for a new member.
        snapshots = {"snapCount": str(max(self.size // _MULTI // 2, 4)), "initLimit": "100"} if members > 1 else {}
        self._ensemble = Ensemble([OURS] * members, folder, _SETTINGS | snapshots, prefixes=[[*prefix]] * members)
        self.launch(*(member.process for member in self._ensemble.members))
        self._ensemble.start()
        self.leader = self._ensemble.leader() if members > 1 else self._ensemble.members[0]
        self._client = self._connect()
        self._write("create", [("/written",), ("/own",), ("/d",), *[(f"/own/{number}",) for number in range(5)]])

    def _connect(self) -> KazooClient:
        client = KazooClient(self.leader.address, timeout=40)
        client.start(TIMEOUT_S)
        self.callback(client.close)
        self.callback(client.stop)
        return client

    def session(self) -> RawClient:
        return self.enter_context(RawClient(self.leader.host, self.leader.client_port, timeout_ms=_SESSION_MS))

    def write(self) -> None:
        self._client.create(f"/written/{next(self.numbers)}", _VALUE)

    def requests(self, number: int) -> None:
        cost, client, path = self.cost, self._client, f"/d/new{number}"
        cost("create", client.create, path, _VALUE)
        cost("create a sequential znode", client.create, "/d/sequence", sequence=True)
        cost("exists", client.exists, "/d")
        cost("getData with a watch", client.get, path, lambda _: None)
        cost("setData with a watch", client.set, path, _VALUE)
        cost("getChildren of five", client.get_children, "/own")
        cost("setACL", client.set_acls, path, [*OPEN_ACL_UNSAFE, make_acl("ip", f"11.0.0.{number}", read=True)])
        cost("getACL", client.get_acls, path)
        cost("multi", self._write, "set_data", [(path, _VALUE)] * 2)
        cost("delete", client.delete, path)
        cost("sync", client.sync, "/own")
        session = cost("open a session", self.session)
        cost("create an ephemeral znode", _call, session, Op.CREATE, create_body(path, flags=_EPHEMERAL))
        cost("getEphemerals", _call, session, Op.GET_EPHEMERALS, pack_string("/"))
        cost("getAllChildrenNumber of five", _call, session, Op.GET_ALL_CHILDREN_NUMBER, pack_string("/own"))
        cost("addWatch", _call, session, Op.ADD_WATCH, pack_string("/own") + _RECURSIVE)
        cost("close a session", _call, session, Op.CLOSE_SESSION, b"")
        for word in ("srvr", "mntr", "wchs"):
            cost(word, four_letter_word, self.leader.host, self.leader.client_port, word)

    def _paths(self) -> list[str]:
        return [f"/d/{number // _DIRECTORY}/n{number}" for number in range(self.size)]

    def znodes(self) -> None:
        self._write("create", [(f"/d/{number}",) for number in range(-(-self.size // _DIRECTORY))])
        self._write("create", [(path, _VALUE) for path in self._paths()])

    def children(self) -> None:
        self._write("create", [(f"/d/{number}", _VALUE) for number in range(self.size)])

    def acls(self) -> None:
        acls = [[make_acl("digest", f"user{number}:hash", read=True)] for number in range(self.size)]
        self._write("create", [(f"/d/{number}", _VALUE, acl) for number, acl in enumerate(acls)])

    def value_bytes(self) -> None:
        for _ in range(self.size // 1000):
            self._client.set("/d", bytes(1_000_000))

    def sessions(self) -> None:
        for number in range(self.size):
            _call(self.session(), Op.CREATE, create_body(f"/d/{number}", flags=_EPHEMERAL))

    def watches(self) -> None:
        """Watch missing znodes. Every second watch is persistent and recursive."""
        session = self.session()
        for number in range(0, self.size, 2):
            session.send(Op.EXISTS, path_watch_body(f"/d/{number}", watch=True))
            session.send(Op.ADD_WATCH, pack_string(f"/d/{number + 1}") + _RECURSIVE)
            if number % _DIRECTORY == 0:
                session.ping()
        session.ping()

    def events(self) -> None:
        phase, owner = self.measurement.phase, self._connect()
        follower = next(member for member in self._ensemble.members if member is not self.leader)

        def caught_up() -> None:
            zxid = self.leader.zxid
            wait_until(lambda: follower.zxid >= zxid, TIMEOUT_S, "the follower has caught up")

        with self.measurement.restarting(follower.process):
            caught_up()
        follower.kill()
        follower.wipe()
        with phase("an empty member catches up"):
            follower.start()
            caught_up()
        self._write("create", [(f"{path}e", _VALUE, None, True) for path in self._paths()[::10]], owner)
        with phase("a session ends that owns a tenth"):
            owner.stop()
            caught_up()
        with phase("deleting all"):
            self._write("delete", [(path,) for path in self._paths()])
            caught_up()

    def _write(
        self, operation: str, arguments: Sequence[tuple[object, ...]], client: KazooClient | None = None
    ) -> None:
        """Run ``operation`` once for each tuple of arguments, in multis."""
        pending = collections.deque()  # type: ignore[var-annotated]
        for start in range(0, len(arguments), _MULTI):
            multi: TransactionRequest = (client or self._client).transaction()
            for one in arguments[start : start + _MULTI]:
                getattr(multi, operation)(*one)
            pending.append(multi.commit_async())
            if len(pending) == _IN_FLIGHT:
                _check(pending.popleft().get())
        for response in pending:
            _check(response.get())


DATA = {
    "znodes": Data(300_000, ZooKeeper.znodes, ZooKeeper.events, {"members": 3}),
    "children of one znode": Data(100_000, ZooKeeper.children),
    "ACLs": Data(30_000, ZooKeeper.acls),
    "kB written to one znode": Data(300_000, ZooKeeper.value_bytes),
    "sessions": Data(5_000, ZooKeeper.sessions),
    "watches": Data(100_000, ZooKeeper.watches),
}


def _call(session: RawClient, op: Op, body: bytes) -> None:
    if error := session.call(op, body)[-1].err:
        raise RuntimeError(f"{op.name} failed with the error code {error}")


def _check(results: Iterable[object]) -> None:
    for result in results:
        if isinstance(result, Exception):
            raise result
