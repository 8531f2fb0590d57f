"""The changes of the voters that the controllers' files ask for. The leader makes them, one voter at a time.

*Static quorum.* Each controller announces the node ids in its ``controller.quorum.voters``. The files differ during a
rolling restart, so a list takes effect only when it is *agreed*: most of the voters that it keeps are connected, and
all of these announce it. The files of the voters that it drops do not matter, because a controller's file must list
itself. So it must keep at least half of the voters, or one node with an old file could drop all others.

*Dynamic quorum* (KIP-853). The leader adds each controller that announces ``controller.quorum.auto.join.enable``. The
quorum is dynamic when no connected voter announces a list.

Apache Kafka lets each node use its own list at once, which can give two disjoint majorities.

A controller with a new address may have moved, or may be a copy of one that still runs. If its file has none of the
voters' addresses that its log stores, it assumes that it is a copy, and does not connect to those addresses.
"""

from collections.abc import Collection, Iterable, Mapping
from logging import getLogger

from quorate.errors import QuorateError
from quorate.servers.kafka.config.listeners import BOOTSTRAP_SERVERS, VOTERS
from quorate.servers.kafka.controller.node_ids import node_of, sid_of
from quorate.servers.kafka.quorum.host import AUTO_JOIN, JOINS, LISTED, ControllerHost
from quorate.servers.kafka.timings import CONTROLLER_SILENCE_MAX

log = getLogger(__name__)

Nodes = frozenset[int]


def agreed_list(voters: Collection[int], lists: Mapping[int, Nodes]) -> Nodes | None:
    """Return the only agreed list, or None. ``lists`` has those of the connected controllers, by node id."""
    agreed = []
    for listed in set(lists.values()):
        kept = listed.intersection(voters)
        agrees = [lists[node] == listed for node in kept if node in lists]
        if all(agrees) and 2 * len(agrees) > len(kept) and 2 * len(kept) >= len(voters):
            agreed.append(listed)
    return agreed[0] if len(agreed) == 1 else None


class VoterChanges:
    """Compares the announced settings with the stored voters. ``force`` is that command, for messages."""

    def __init__(self, host: ControllerHost, force: str) -> None:
        self._host = host
        self._force = force
        self._node = node_of(host.settings.sid)
        self._is_changing = False
        self._failure = ""
        """The last failure, so that it is not logged repeatedly."""

    def _lists(self) -> dict[int, Nodes]:
        """Return the lists of the connected controllers, including this one. One with dynamic settings is empty."""
        return {
            node: frozenset(int(text) for text in member.addresses.get(LISTED, "").split(",") if text.isdecimal())
            for node, member in self._host.connected().items()
        }

    def static_voters(self) -> list[int]:
        """Return the connected voters whose files list the voters. The quorum is static if there are any."""
        voters = self._host.voters()
        return [node for node, listed in self._lists().items() if listed and node in voters]

    def advance(self) -> None:
        """Begin the next change, if this controller leads and one is possible."""
        host = self._host
        if self._is_changing or not host.group.leading:
            return
        voters, connected = host.voters().keys(), host.connected()
        target: Collection[int] = voters | {node for node, member in connected.items() if JOINS in member.addresses}
        if self.static_voters():
            target = agreed_list(voters, self._lists()) or voters
        added = [node for node in connected if node in target and node not in voters]
        # Those that are down go first, because they count against the quorum. The leader cannot remove itself.
        removed = sorted(voters - target, key=lambda node: (node in connected, node == self._node, node))
        self._is_changing = bool(added or removed)
        if removed and (not added or removed[0] not in connected):
            if removed[0] == self._node:
                host.hand_over(sid_of(min(voters & connected.keys() - {self._node})), self._ended)
            else:
                host.remove_member(sid_of(removed[0]), CONTROLLER_SILENCE_MAX, self._ended)
        elif added:
            host.add_member(connected[min(added)], CONTROLLER_SILENCE_MAX, self._ended)

    def _ended(self, error: QuorateError | None) -> None:
        self._is_changing = False
        if error is None:
            log.info("the voters are %s", _format(self._host.voters()))
        elif str(error) != self._failure:
            log.warning("cannot change the voters yet: %s", error)
        self._failure = str(error)

    @property
    def pending(self) -> str | None:
        """The difference between this node's file and the stored quorum, with what the change waits for, or None."""
        host, lists = self._host, self._lists()
        voters, listed = host.voters().keys(), lists[self._node]
        if not host.has_log or listed == voters:
            return None
        if not listed:
            return self._pending_dynamic()
        kept = listed & voters
        differ = [node for node in kept if lists.get(node, listed) != listed]
        dropped = _format(voters - listed)
        force = f"If the controllers {dropped} are gone for good, stop this node, and run `{self._force}`"
        if 2 * len(kept) < len(voters):
            remedy = f"The list drops most of them. Correct it, or drop at most half at a time. {force}"
        elif not host.group.leader and 2 * len(kept) == len(voters):
            remedy = f"Start all voters once more, so that they can make the change. {force}"
        elif differ:
            remedy = f"Give the controllers {_format(differ)} the same list, and restart them"
            remedy += "" if self._node in voters else ", or stop this node if they have dropped it"
        elif missing := listed - lists.keys():
            remedy = f"Start the controllers {_format(missing)}"
        else:
            remedy = "The leader is making the change, unless the other voters have agreed on another list"
        return f"{VOTERS} lists {_format(listed)}, but the voters are still {_format(voters)}. {remedy}"

    def _pending_dynamic(self) -> str | None:
        if static := self.static_voters():
            return (
                f"this node has no {VOTERS}, but the quorum is still static. Replace that setting with"
                f" {BOOTSTRAP_SERVERS} on the controllers {_format(static)}, and restart them"
            )
        if self._node in self._host.voters():
            return None
        if JOINS in self._host.connected()[self._node].addresses:
            return "this controller is not a voter yet. The leader adds it once it has caught up"
        return (
            f"this controller is only an observer. To make it a voter, set {AUTO_JOIN}=true and restart it, or use"
            " add-controller of Apache Kafka's kafka-metadata-quorum"
        )


def _format(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(nodes)))
