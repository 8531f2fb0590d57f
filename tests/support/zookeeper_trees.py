"""Reads a member's data tree through its client port, so that members can be compared."""

from struct import Struct
from typing import NamedTuple

from tests.support.ensembles import Ensemble, Member
from tests.support.processes import four_letter_word
from tests.support.zookeeper_wire import RawClient, path_watch_body

from quorate.common.jute import Reader, pack_string
from quorate.servers.zookeeper.protocol.constants import Code, Op

STAT = Struct(">qqqqiiiqiiq")
"""czxid mzxid ctime mtime version cversion aversion ephemeralOwner dataLength numChildren pzxid"""

SYSTEM = "/zookeeper"


class NodeView(NamedTuple):
    """A node as a client sees it. ``stat`` is the raw record, so that every field is compared."""

    data: bytes | None
    stat: bytes
    acl: bytes
    children: tuple[str, ...]
    owner: int


Tree = dict[str, NodeView]


def read_tree(member: Member) -> Tree:
    """Return every node outside /zookeeper. All reads use one session, which is closed at the end."""
    tree: Tree = {}
    with RawClient(member.host, member.client_port) as client:
        waiting = ["/"]
        while waiting:
            path = waiting.pop()
            reply = client.call(Op.GET_DATA, path_watch_body(path))[-1]
            if reply.err:
                assert reply.err == Code.NO_NODE, f"getData {path} on member {member.sid}: error {reply.err}"
                continue
            reader = Reader(reply.body)
            data = reader.buffer()
            stat = reply.body[-68:]
            acl = client.call(Op.GET_ACL, pack_string(path))[-1].body
            names = Reader(client.call(Op.GET_CHILDREN, path_watch_body(path))[-1].body)
            children = tuple(sorted(names.text() for _ in range(names.count(4))))
            tree[path] = NodeView(data, stat, acl, children, int.from_bytes(stat[44:52], "big", signed=True))
            prefix = "" if path == "/" else path
            waiting += [f"{prefix}/{name}" for name in children if f"{prefix}/{name}" != SYSTEM]
        client.call(Op.CLOSE_SESSION)
    return tree


def assert_equal_trees(ensemble: Ensemble) -> Tree:
    """Assert that all running members have the same nodes and stats, and return that tree. Writes must have stopped."""
    ensemble.wait_converged()
    running = [member for member in ensemble.members if member.process.alive]
    reference = read_tree(running[0])
    for member in running[1:]:
        tree = read_tree(member)
        differing = sorted(path for path in tree.keys() | reference.keys() if tree.get(path) != reference.get(path))
        assert not differing, "\n".join(
            f"{path}: member {running[0].sid} {reference.get(path)}, member {member.sid} {tree.get(path)}"
            for path in differing[:5]
        )
    return reference


def metrics(member: Member) -> dict[str, str]:
    """Return the output of mntr without the ``zk_`` prefixes. It is empty while the member is not serving."""
    lines = four_letter_word(member.host, member.client_port, "mntr").splitlines()
    pairs = [line.split("\t", 1) for line in lines]
    return {pair[0].removeprefix("zk_"): pair[1] for pair in pairs if len(pair) == 2}
