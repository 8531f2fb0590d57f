"""Every port that the fuzzer knows, and which conversations it has there."""

import json
import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random

from tests.faults.fuzz import frames, ports
from tests.faults.fuzz.extra_nodes import Annex
from tests.faults.fuzz.ports import GUEST, cut, spoilt
from tests.faults.fuzz.recording import Streams, recorded
from tests.faults.fuzz.waves import Line, Steps, Target

from quorate.cluster.data_dir import CONTROL
from quorate.consensus.paxos.handshake import NONCE_SIZE, Handshake
from quorate.consensus.paxos.host import HostSettings
from quorate.kv.protocol import coordinator_auth, wire
from quorate.kv.server.admin import SOCKET
from quorate.testing import Cluster

Draw = Callable[[Random], bytes]


def _spoiling(conversation: Callable[[Random], list[bytes]], *, sized: bool = False) -> Draw:
    return lambda random: spoilt(random, conversation(random), sized)


DRAW: dict[str, Draw] = {
    "zookeeper/client": frames.client_bytes,
    "zookeeper/election": frames.election_bytes,
    "zookeeper/quorum": frames.quorum_bytes,
    "zookeeper/admin": _spoiling(ports.admin_requests),
    "kv/client": _spoiling(ports.store_requests, sized=True),
    "kv/http": _spoiling(ports.http_requests),
    "kv/dns": _spoiling(ports.dns_questions),
    "kv/datagrams": ports.dns_question,
    "kv/administration": _spoiling(ports.member_requests),
    "sentinel/client": _spoiling(ports.sentinel_requests),
    "kafka/client": _spoiling(ports.kafka_requests, sized=True),
    "kafka/login": _spoiling(ports.kafka_login, sized=True),
    "kafka/controller": _spoiling(ports.kafka_requests, sized=True),
    "up/control": _spoiling(ports.fault_requests),
    **{f"{name}/metrics": _spoiling(ports.scrapes) for name in ("zookeeper", "sentinel", "kafka", "txn")},
}
_SIZED = ("zookeeper/client", "kv/client", "kafka/client")


class _Talks:
    """With the members whose files are in ``folder``."""

    def __init__(self, folder: Path, streams: Streams) -> None:
        meta = (folder / "kafka/1/data/meta.properties").read_text()
        (cluster_id,) = [line.partition("=")[2] for line in meta.splitlines() if line.startswith("cluster.id=")]
        self._key = (folder / "cluster.key").read_text().strip().encode()
        self._clusters = {"kv/peer": (_number("up"), self._key), "kafka/controller": (_number(cluster_id), b"")}
        self._recorded = {
            name: [cut(b"".join(pieces)) if name in _SIZED else pieces for pieces in found]
            for name, found in streams.items()
        }

    def target(self, name: str, member: int, address: int | str) -> Target:
        return Target(name, address, partial(self._talk, name.removesuffix("_tls"), member))

    def _talk(self, name: str, member: int, random: Random, line: Line) -> Steps:
        # Kafka's controllers take clients, too
        if name == "kv/peer" or (name == "kafka/controller" and random.random() < 0.5):
            return (yield from self._as_peer(name, member, random, line))
        if name == "kv/client" and random.random() < 0.3:
            greeted = json.loads((yield from _call(line, wire.HELLO, wire.MAGIC + bytes((wire.VERSION,)))))
            yield from _call(line, wire.PROVE, coordinator_auth.proof(self._key, bytes.fromhex(greeted["challenge"])))
        elif name in self._recorded and random.random() < 0.3:
            return spoilt(random, random.choice(self._recorded[name]), name in _SIZED)
        return DRAW[name](random)

    def _as_peer(self, name: str, member: int, random: Random, line: Line) -> Steps:
        # a second link of the same guest would end the first
        guest = GUEST + line.number
        cluster, key = self._clusters[name]
        greeting = Handshake(cluster, guest, member, random.randbytes(NONCE_SIZE), [key])
        data = greeting.begin()
        while not greeting.done:
            if random.random() < 0.03:
                return frames.mutated(random, data)
            data = greeting.feed((yield from line.ask(data)))
        return data + spoilt(random, ports.peer_frames(random, guest, member), True)


def _call(line: Line, op: int, body: bytes) -> Steps:
    arriving, data = wire.Frames(), wire.request(0, op, body)
    while not (answers := arriving.feed((yield from line.ask(data)))):
        data = b""
    ((_, status, answer),) = answers
    assert status == wire.DONE, answer
    return answer


def _number(cluster: str) -> int:
    return HostSettings(GUEST, [], ("", 0), cluster=cluster).cluster


def targets_of(cluster: Cluster, annex: Annex) -> Iterator[Target]:
    streams = recorded(cluster)
    folder = Path(cluster.data_dir)
    talks = _Talks(folder, streams)
    for service in (cluster.zookeeper, cluster.kv, cluster.sentinel, cluster.kafka):
        for number, member in enumerate(service.members, 1):
            for name, port in member.ports.items():
                yield talks.target(f"{service.name}/{name}", number, port)
    for number, member in enumerate(cluster.kv.members, 1):
        yield talks.target("kv/administration", number, str(folder / member.name / "data" / SOCKET))
    yield talks.target("up/control", 1, (folder / CONTROL).read_text())
    talks = _Talks(annex.folder, streams)
    for owner, own in annex.ports.items():
        for name, port in own.items():
            target = talks.target(f"{owner}/{name}", 1, port)
            yield target._replace(tls=tuple(annex.contexts)) if name.endswith("_tls") else target
    yield talks.target("kv/datagrams", 1, annex.ports["kv"]["dns"])._replace(kind=socket.SOCK_DGRAM)
    yield talks.target("kv/administration", 1, str(annex.folder / "kv/1/data" / SOCKET))
