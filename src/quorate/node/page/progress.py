"""The epoch and the lag of members. Each service has its own meaning of both: see "The page" in docs/registry.md."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.consensus.paxos.messages import round_of
from quorate.errors import RemoteProtocolError
from quorate.node.services import Question, kafka, kv, zookeeper

Address = tuple[str, int]
UNKNOWN: Final = "-"

_MASTERS: Final = Question(
    b"SENTINEL MASTERS\r\nPING\r\n", lambda answer: answer.endswith(b"+PONG\r\n") or answer.startswith(b"-"), 26379
)
_QUORUM: Final = kafka.SERVICE.questions[0]._replace(
    sent=b"\0\0\0\x27\0\x37\0\0\0\0\0\1\xff\xff\0\2\x13__cluster_metadata\2\0\0\0\0\0\0\0"
)
"""The request DescribeQuorum, version 0."""
_FIELD: Final = re.compile(r"\$\d+\r\n([^\r]*)\r\n\$\d+\r\n([^\r]*)\r\n")


class Progress(NamedTuple):
    """What one member tells."""

    epochs: Sequence[int] = ()
    positions: Mapping[str, int] = {}
    """How far the member is in each of its logs."""
    ends: Mapping[str, int] = {}
    """Where the logs end, if the member knows that."""
    era: int = 0
    """Positions of different eras cannot be compared."""
    master: str = ""
    """Of a Redis server: the address of its master, or its own."""
    masters: Mapping[str, int] = {}
    """Of a sentinel: the epochs of its masters by their addresses."""


class Measure(NamedTuple):
    unit: str
    """Of the lag."""
    read: Callable[[Address, Sequence[bytes]], Progress]
    """Gets the answers to the service's questions, and then those to ``questions``."""
    questions: tuple[Question, ...] = ()


def progress_of(service: str, address: Address, answers: Sequence[bytes]) -> Progress:
    """An empty one if the answers do not tell it."""
    try:
        return MEASURES[service].read(address, answers)
    except (ValueError, LookupError, TypeError, OverflowError, RemoteProtocolError):
        return Progress()


def epoch(own: Progress, everyone: Sequence[Progress]) -> str:
    """A range if the member has several. Redis has no epochs itself: the sentinels give one to each master."""
    given = [other.masters[own.master] for other in everyone if own.master in other.masters]
    epochs = [max(given)] if given else own.epochs
    if not epochs:
        return UNKNOWN
    return str(epochs[0]) if min(epochs) == max(epochs) else f"{min(epochs)} to {max(epochs)}"


def lag(own: Progress, peers: Sequence[Progress]) -> str:
    """The distance to the most advanced of ``peers``, summed over the member's logs. The member is one of ``peers``."""
    if not own.positions or any(peer.era > own.era for peer in peers):
        return UNKNOWN
    known = [own.ends, *(peer.positions for peer in peers if peer.era == own.era)]
    return str(sum(max(one.get(log, at) for one in known) - at for log, at in own.positions.items()))


def _zookeeper(address: Address, answers: Sequence[bytes]) -> Progress:
    era, counter = divmod(int(zookeeper.fields(answers[1].decode(errors="replace"))["Zxid"], 16), 1 << 32)
    return Progress([era], {"": counter}, era=era)


def _kv(address: Address, answers: Sequence[bytes]) -> Progress:
    found = json.loads(kv.status_text(answers))
    groups = found["shards"] if "shards" in found else found["groups"]
    ballots = found.get("ballots", ()) if "shards" in found else [group["ballot"] for group in groups]
    return Progress(list(map(round_of, ballots)), {str(group["group"]): int(group["applied"]) for group in groups})


def _sentinel(address: Address, answers: Sequence[bytes]) -> Progress:
    masters = [dict(_FIELD.findall(text)) for text in re.split(r"\n\*\d+\r\n", answers[1].decode(errors="replace"))[1:]]
    epochs = {master["name"]: int(master["config-epoch"]) for master in masters}
    by_address = {f"{master['ip']}:{master['port']}": epochs[master["name"]] for master in masters}
    return Progress(list(epochs.values()), epochs, masters=by_address)


def _redis(address: Address, answers: Sequence[bytes]) -> Progress:
    found = dict(line.split(":", 1) for line in answers[0].decode(errors="replace").splitlines() if ":" in line)
    master = f"{found.get('master_host', address[0])}:{found.get('master_port', address[1])}"
    return Progress((), {found["master_replid"]: int(found["master_repl_offset"])}, master=master)


def _kafka(address: Address, answers: Sequence[bytes]) -> Progress:
    # a node loads Kafka's protocol only when its page shows brokers
    from quorate.kafka.protocol.apis import Api
    from quorate.kafka.protocol.messages import decode_response

    brokers = decode_response(Api.METADATA, 1, answers[0][4:])[1]["brokers"]
    quorum = decode_response(Api.DESCRIBE_QUORUM, 0, answers[1][4:])[1]["topics"][0]["partitions"][0]
    if quorum["error_code"]:
        return Progress()
    own = [broker["node_id"] for broker in brokers if (broker["host"], broker["port"]) == address]
    replicas = [one for one in (*quorum["current_voters"], *quorum["observers"]) if one["replica_id"] in own]
    reached = replicas[0]["log_end_offset"] if replicas else -1
    return Progress([quorum["leader_epoch"]], {"": reached} if reached >= 0 else {}, {"": quorum["high_watermark"]})


MEASURES: Final = {
    "zookeeper": Measure("transactions", _zookeeper),
    "kv": Measure("entries", _kv),
    "sentinel": Measure("epochs", _sentinel, (_MASTERS,)),
    "redis": Measure("bytes", _redis),
    "kafka": Measure("metadata records", _kafka, (_QUORUM,)),
}
"""By the name of the service."""
