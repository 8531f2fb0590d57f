"""DescribeQuorum (versions 0 to 2), AddRaftVoter and RemoveRaftVoter (KIP-595, KIP-853).

The requests use Raft's terms. Here they apply to the controllers' Paxos group.
"""

from collections.abc import Callable

from quorate.common.address import split_host_port
from quorate.common.time_units import MILLISECOND
from quorate.consensus.paxos.host import Host
from quorate.consensus.paxos.members import PEER, PaxosMember
from quorate.errors import LocalProtocolError, QuorateError, UsageError
from quorate.kafka.controller.metadata_fetch import TOPIC
from quorate.kafka.controller.node_ids import node_of, sid_of
from quorate.kafka.log.meta_properties import id_from, id_text
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.metadata.interfaces import ResponseCallback
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.kafka.timings import CONTROLLER_TIMEOUT

DIRECTORY = "directory"
"""The key under which an added member stores the id of its metadata directory, next to its address."""
_UNKNOWN = bytes(16)
_MEMBER_BITS = 16
"""The number of low bits of a ballot that identify the member."""


def addresses(host: Host) -> dict[int, tuple[str, int]]:
    """Return the addresses of all controllers, by node id."""
    found = {}
    for member in host.group.peer.members:
        found[node_of(member.sid)] = split_host_port(host.settings.resolve(member).addresses[PEER])
    return found


class QuorumApis:
    """The handlers that describe and change the set of voters. ``listener`` is the controller listener's name.

    ``progress`` is ``QuorumController.broker_progress``.
    """

    def __init__(
        self, host: Host, image: MetadataImage, listener: str, progress: Callable[[], dict[int, tuple[int, int]]]
    ) -> None:
        self._progress = progress
        self._host = host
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

    def _member(self, node: int) -> PaxosMember | None:
        members = self._host.group.peer.members
        return next((member for member in members if member.sid == sid_of(node)), None)

    def _add(self, request: Message, callback: ResponseCallback) -> None:
        node, directory = request["voter_id"], id_text(request["voter_directory_id"])
        found = [row for row in request["listeners"] if row["name"].upper() == self._listener]
        if self._reject_other_cluster(request, callback):
            return
        if not found:
            text = f"Add voter request didn't include the endpoint for the default listener {self._listener}"
            callback(_error(ErrorCode.INVALID_REQUEST, text))
        elif self._member(node) is not None:
            numbers = ", ".join(str(node_of(member.sid)) for member in self._host.group.peer.members)
            text = (
                f"The voter id for ReplicaKey(id={node}, directoryId={directory}) is already part of the set of "
                f"voters [{numbers}]."
            )
            callback(_error(ErrorCode.DUPLICATE_VOTER, text))
        else:
            timeout = request["timeout_ms"] * MILLISECOND or CONTROLLER_TIMEOUT
            member = PaxosMember(sid_of(node), {PEER: f"{found[0]['host']}:{found[0]['port']}", DIRECTORY: directory})
            self._host.add_member(member, timeout, _completion(callback))

    def _remove(self, request: Message, callback: ResponseCallback) -> None:
        node, directory = request["voter_id"], request["voter_directory_id"]
        member, host = self._member(node), self._host
        if self._reject_other_cluster(request, callback):
            return
        if member is None or directory != _directory(member):
            text = f"Cannot remove voter ReplicaKey(id={node}, directoryId={id_text(directory)}) from the set of voters"
            callback(_error(ErrorCode.VOTER_NOT_FOUND, text))
        elif member.sid == host.settings.sid:
            self._resign(callback)
        elif host.linked(member.sid) and node in self._image.brokers and not self._image.brokers[node].fenced:
            text = f"Node {node} is also a broker, and gets its metadata only as a controller: stop it first."
            callback(_error(ErrorCode.INVALID_REQUEST, text))
        else:
            host.remove_member(member.sid, CONTROLLER_TIMEOUT, _completion(callback))

    def _resign(self, callback: ResponseCallback) -> None:
        """Hand over the leadership, because a leader cannot remove itself. The request is retried on the new leader."""
        host = self._host
        others = [member.sid for member in host.group.peer.members if host.linked(member.sid)]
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
            for node, (host, port) in addresses(self._host).items()
        ]
        topics = [{"topic_name": TOPIC, "partitions": [self._partition()]}]
        callback({"error_code": ErrorCode.NONE, "topics": topics, "nodes": nodes})

    def _partition(self) -> Message:
        """Describe the metadata partition. A voter's lag is counted in log entries, each of one or more records."""
        host, peer = self._host, self._host.group.peer
        end, last = self._image.offset + 1, peer.acceptor.log.last
        now = host.env.wall_ms()
        voters = []
        for member in peer.members:
            own = member.sid == host.settings.sid
            lag = 0 if own or peer.leader is None else last - peer.leader.progress(member.sid)
            last_contact = now if own or host.linked(member.sid) else -1
            voters.append(
                {
                    "replica_id": node_of(member.sid),
                    "replica_directory_id": _directory(member),
                    "log_end_offset": max(end - lag, 0),
                    "last_fetch_timestamp": last_contact,
                    "last_caught_up_timestamp": last_contact if not lag else -1,
                }
            )
        return {
            "partition_index": 0,
            "error_code": ErrorCode.NONE,
            "leader_id": node_of(host.settings.sid),
            "leader_epoch": self.epoch,
            "high_watermark": end,
            "current_voters": voters,
            "observers": self._observers(),
        }

    def _observers(self) -> list[Message]:
        """Describe the broker-only nodes as of their last heartbeat, because they may fetch from any controller."""
        rows = []
        for broker, (offset, age) in sorted(self._progress().items()):
            if self._member(broker) is None and broker in self._image.brokers:
                last_contact = self._host.env.wall_ms() - age // MILLISECOND
                rows.append(
                    {
                        "replica_id": broker,
                        "replica_directory_id": _UNKNOWN,
                        "log_end_offset": min(offset, self._image.offset) + 1,
                        "last_fetch_timestamp": last_contact,
                        "last_caught_up_timestamp": last_contact if offset >= self._image.offset else -1,
                    }
                )
        return rows


def _unknown(topic: Message) -> Message:
    error = {
        "error_code": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        "error_message": "This server does not host this topic-partition.",
    }
    rows = [{"partition_index": row["partition_index"], **error} for row in topic["partitions"]]
    return {"topic_name": topic["topic_name"], "partitions": rows}


def _directory(member: PaxosMember) -> bytes:
    """Return a voter's directory id. It is all zeros for the initial voters."""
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
