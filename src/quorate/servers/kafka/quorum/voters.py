"""DescribeQuorum (versions 0 to 2), AddRaftVoter and RemoveRaftVoter (KIP-595, KIP-853).

The requests use Raft's terms. Here they apply to the controllers' Paxos group. As in Kafka, the voters of a static
quorum show no directory ids, and only an edit of the files changes them (``voter_changes``).
"""

from collections.abc import Callable

from quorate.common.address import is_host_port, join_host_port
from quorate.common.time_units import MILLISECOND
from quorate.errors import LocalProtocolError, QuorateError, UsageError
from quorate.servers.consensus.paxos.members import DIRECTORY, PEER, PaxosMember
from quorate.servers.kafka.config.listeners import CONTROLLER_ID_MAX, VOTERS
from quorate.servers.kafka.controller.metadata_fetch import TOPIC
from quorate.servers.kafka.controller.node_ids import node_of, sid_of
from quorate.servers.kafka.log.meta_properties import id_from, id_text
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.metadata.interfaces import ResponseCallback
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.quorum.host import ControllerHost
from quorate.servers.kafka.quorum.voter_changes import VoterChanges
from quorate.servers.kafka.timings import CONTROLLER_TIMEOUT

_UNKNOWN = bytes(16)
_STATIC = f"The quorum is static. To change its voters, edit {VOTERS}, and restart the controllers."
_MEMBER_BITS = 16
"""The number of low bits of a ballot that identify the member."""


class QuorumApis:
    """The handlers that describe and change the set of voters. ``listener`` is the controller listener's name.

    ``progress`` is ``QuorumController.broker_progress``.
    """

    def __init__(
        self,
        host: ControllerHost,
        changes: VoterChanges,
        image: MetadataImage,
        listener: str,
        progress: Callable[[], dict[int, tuple[int, int]]],
    ) -> None:
        self._progress = progress
        self._host = host
        self._changes = changes
        self._image = image
        self._listener = listener

    def handlers(self) -> dict[Api, Callable[[Message, ResponseCallback], None]]:
        """Return the handlers, which run only on the leader."""
        return {
            Api.DESCRIBE_QUORUM: self._describe,
            Api.ADD_RAFT_VOTER: self._add,
            Api.REMOVE_RAFT_VOTER: self._remove,
        }

    @property
    def epoch(self) -> int:
        """The quorum's epoch as this member knows it. It grows with every election."""
        return self._host.group.peer.acceptor.promised >> _MEMBER_BITS

    # ---- members

    def _add(self, request: Message, callback: ResponseCallback) -> None:
        node, directory = request["voter_id"], id_text(request["voter_directory_id"])
        rows = [row for row in request["listeners"] if row["name"].upper() == self._listener]
        found = [join_host_port(row["host"], row["port"]) for row in rows]
        if self._reject_other_cluster(request, callback):
            return
        if not found:
            text = f"Add voter request didn't include the endpoint for the default listener {self._listener}"
            callback(_error(ErrorCode.INVALID_REQUEST, text))
        elif self._changes.static_voters():
            callback(_error(ErrorCode.UNSUPPORTED_VERSION, _STATIC))
        elif not 0 <= node <= CONTROLLER_ID_MAX or not is_host_port(found[0]):
            text = f"Expected a voter id from 0 to {CONTROLLER_ID_MAX}, and an endpoint with a host and a port."
            callback(_error(ErrorCode.INVALID_REQUEST, text))
        elif node in self._host.voters():
            numbers = ", ".join(map(str, self._host.voters()))
            text = (
                f"The voter id for ReplicaKey(id={node}, directoryId={directory}) is already part of the set of "
                f"voters [{numbers}]."
            )
            callback(_error(ErrorCode.DUPLICATE_VOTER, text))
        else:
            timeout = request["timeout_ms"] * MILLISECOND or CONTROLLER_TIMEOUT
            member = PaxosMember(sid_of(node), {PEER: found[0], DIRECTORY: directory})
            self._host.add_member(member, timeout, _completion(callback))

    def _remove(self, request: Message, callback: ResponseCallback) -> None:
        node, directory = request["voter_id"], request["voter_directory_id"]
        member, host = self._host.voters().get(node), self._host
        if self._reject_other_cluster(request, callback):
            return
        if self._changes.static_voters():
            callback(_error(ErrorCode.UNSUPPORTED_VERSION, _STATIC))
        elif member is None or directory != _directory(member):
            text = f"Cannot remove voter ReplicaKey(id={node}, directoryId={id_text(directory)}) from the set of voters"
            callback(_error(ErrorCode.VOTER_NOT_FOUND, text))
        elif member.sid == host.settings.sid:
            self._resign(callback)
        else:
            host.remove_member(member.sid, CONTROLLER_TIMEOUT, _completion(callback))

    def _resign(self, callback: ResponseCallback) -> None:
        """Hand over the leadership, because a leader cannot remove itself. The request is retried on the new leader."""
        host = self._host
        others = [member.sid for member in host.voters().values() if host.linked(member.sid)]
        if not others:
            callback(_error(ErrorCode.INVALID_REQUEST, "The last controller cannot be removed."))
            return
        host.hand_over(others[0], lambda error: callback(KafkaError(ErrorCode.NOT_CONTROLLER)))

    def _reject_other_cluster(self, request: Message, callback: ResponseCallback) -> bool:
        foreign = request["cluster_id"] not in (None, self._image.cluster_id)
        if foreign:
            callback(_error(ErrorCode.INCONSISTENT_CLUSTER_ID, None))
        return foreign

    # ---- DescribeQuorum

    def _describe(self, request: Message, callback: ResponseCallback) -> None:
        topic_partitions = [
            (topic["topic_name"], row["partition_index"]) for topic in request["topics"] for row in topic["partitions"]
        ]
        if topic_partitions != [(TOPIC, 0)]:
            callback({"error_code": ErrorCode.NONE, "topics": [_unknown(topic) for topic in request["topics"]]})
            return
        nodes = [
            {"node_id": node, "listeners": [{"name": self._listener, "host": host, "port": port}]}
            for node, (host, port) in self._host.addresses().items()
        ]
        topics = [{"topic_name": TOPIC, "partitions": [self._partition()]}]
        callback({"error_code": ErrorCode.NONE, "topics": topics, "nodes": nodes})

    def _partition(self) -> Message:
        """Describe the metadata partition."""
        host, is_static = self._host, bool(self._changes.static_voters())
        voters = host.voters()
        observers = {node: self._row(member, False) for node, member in host.connected().items() if node not in voters}
        for broker, (offset, age) in self._progress().items():
            if broker not in voters and broker in self._image.brokers:
                observers.setdefault(broker, self._broker_row(broker, offset, age))
        return {
            "partition_index": 0,
            "error_code": ErrorCode.NONE,
            "leader_id": node_of(host.settings.sid),
            "leader_epoch": self.epoch,
            "high_watermark": self._image.offset + 1,
            "current_voters": [self._row(member, is_static) for member in voters.values()],
            "observers": [row for _, row in sorted(observers.items())],
        }

    def _row(self, member: PaxosMember, hides_directory: bool) -> Message:
        """Describe a controller. Its lag is counted in log entries, each of one or more records."""
        host, peer = self._host, self._host.group.peer
        own = member.sid == host.settings.sid
        lag = 0 if own or peer.leader is None else peer.acceptor.log.last - peer.leader.progress(member.sid)
        last_contact = host.env.wall_ms() if own or host.linked(member.sid) else -1
        return {
            "replica_id": node_of(member.sid),
            "replica_directory_id": _UNKNOWN if hides_directory else _directory(member),
            "log_end_offset": max(self._image.offset + 1 - lag, 0),
            "last_fetch_timestamp": last_contact,
            "last_caught_up_timestamp": last_contact if not lag else -1,
        }

    def _broker_row(self, broker: int, offset: int, age: int) -> Message:
        """Describe a broker-only node as of its last heartbeat, because it may fetch from any controller."""
        last_contact = self._host.env.wall_ms() - age // MILLISECOND
        return {
            "replica_id": broker,
            "replica_directory_id": _UNKNOWN,
            "log_end_offset": min(offset, self._image.offset) + 1,
            "last_fetch_timestamp": last_contact,
            "last_caught_up_timestamp": last_contact if offset >= self._image.offset else -1,
        }


def _unknown(topic: Message) -> Message:
    error = {
        "error_code": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        "error_message": "This server does not host this topic-partition.",
    }
    rows = [{"partition_index": row["partition_index"], **error} for row in topic["partitions"]]
    return {"topic_name": topic["topic_name"], "partitions": rows}


def _directory(member: PaxosMember) -> bytes:
    """Return a controller's directory id. It is all zeros for a founder that has never connected."""
    text = member.addresses.get(DIRECTORY)
    return id_from(text) if text else _UNKNOWN


def _error(code: ErrorCode, text: str | None) -> Message:
    return {"error_code": code, "error_message": text}


def _completion(callback: ResponseCallback) -> Callable[[QuorateError | None], None]:
    """Return a callback that responds when a membership change is chosen or has failed."""

    def ended(error: QuorateError | None) -> None:
        if isinstance(error, LocalProtocolError):
            callback(KafkaError(ErrorCode.NOT_CONTROLLER))
        elif error is None:
            callback({"error_code": ErrorCode.NONE})
        else:
            code = ErrorCode.INVALID_REQUEST if isinstance(error, UsageError) else ErrorCode.REQUEST_TIMED_OUT
            callback(_error(code, str(error)))

    return ended
