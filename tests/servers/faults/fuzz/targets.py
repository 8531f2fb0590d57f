"""The ports that the fuzzer targets, and the input generator for each."""

import json
import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random

from tests.servers.faults.fuzz import frames, ports
from tests.servers.faults.fuzz.extra_nodes import ExtraNodes
from tests.servers.faults.fuzz.ports import GUEST, corrupt, split_frames
from tests.servers.faults.fuzz.recording import Streams, recorded
from tests.servers.faults.fuzz.waves import Connection, Steps, Target

from quorate.cluster.data_dir import CONTROL
from quorate.servers.consensus.paxos.handshake import NONCE_SIZE, Handshake
from quorate.servers.consensus.paxos.host import HostSettings
from quorate.servers.kv.protocol import coordinator_auth, wire
from quorate.servers.kv.protocol.admin_paths import SOCKET
from quorate.testing import Cluster

InputGenerator = Callable[[Random], bytes]


def _corrupting(conversation: Callable[[Random], list[bytes]], *, sized: bool = False) -> InputGenerator:
    return lambda random: corrupt(random, conversation(random), sized)


GENERATORS: dict[str, InputGenerator] = {
    "zookeeper/client": frames.client_bytes,
    "zookeeper/election": frames.election_bytes,
    "zookeeper/quorum": frames.quorum_bytes,
    "zookeeper/admin": _corrupting(ports.admin_requests),
    "kv/client": _corrupting(ports.store_requests, sized=True),
    "kv/http": _corrupting(ports.scrapes),
    # test_agent_ports.py speaks the protocols between agents.
    **{f"consul/{name}": _corrupting(ports.http_requests) for name in ("http", "serf_lan", "server")},
    "consul/dns": _corrupting(ports.dns_questions),
    "consul/datagrams": ports.dns_question,
    "kv/administration": _corrupting(ports.member_requests),
    "sentinel/client": _corrupting(ports.sentinel_requests),
    "kafka/client": _corrupting(ports.kafka_requests, sized=True),
    "kafka/login": _corrupting(ports.kafka_login, sized=True),
    "kafka/controller": _corrupting(ports.kafka_requests, sized=True),
    "up/control": _corrupting(ports.fault_requests),
    **{f"{name}/metrics": _corrupting(ports.scrapes) for name in ("zookeeper", "sentinel", "kafka", "txn")},
}
_SIZED = ("zookeeper/client", "kv/client", "kafka/client")


class _Conversations:
    """The conversations with the members whose files are in ``folder``."""

    def __init__(self, folder: Path, streams: Streams) -> None:
        meta = (folder / "kafka/1/data/meta.properties").read_text()
        (cluster_id,) = [
            connection.partition("=")[2] for connection in meta.splitlines() if connection.startswith("cluster.id=")
        ]
        self._key = (folder / "cluster.key").read_text().strip().encode()
        self._clusters = {"kv/peer": (_number("up"), self._key), "kafka/controller": (_number(cluster_id), b"")}
        self._recorded = {
            name: [split_frames(b"".join(pieces)) if name in _SIZED else pieces for pieces in found]
            for name, found in streams.items()
        }

    def target(self, name: str, member: int, address: int | str) -> Target:
        return Target(name, address, partial(self._talk, name.removesuffix("_tls"), member))

    def _talk(self, name: str, member: int, random: Random, connection: Connection) -> Steps:
        # Kafka's controller port also accepts clients.
        if name == "kv/peer" or (name == "kafka/controller" and random.random() < 0.5):
            return (yield from self._as_peer(name, member, random, connection))
        if name == "kv/client" and random.random() < 0.3:
            hello = json.loads((yield from _call(connection, wire.HELLO, wire.MAGIC + bytes((wire.VERSION,)))))
            yield from _call(
                connection, wire.PROVE, coordinator_auth.proof(self._key, bytes.fromhex(hello["challenge"]))
            )
        elif name in self._recorded and random.random() < 0.3:
            return corrupt(random, random.choice(self._recorded[name]), name in _SIZED)
        return GENERATORS[name](random)

    def _as_peer(self, name: str, member: int, random: Random, connection: Connection) -> Steps:
        # A second connection with the same member ID would close the first.
        guest = GUEST + connection.number
        cluster, key = self._clusters[name]
        handshake = Handshake(cluster, guest, member, random.randbytes(NONCE_SIZE), [key])
        data = handshake.begin()
        while not handshake.done:
            if random.random() < 0.03:
                return frames.mutated(random, data)
            data = handshake.feed((yield from connection.exchange(data)))
        return data + corrupt(random, ports.peer_frames(random, guest, member), True)


def _call(connection: Connection, op: int, body: bytes) -> Steps:
    decoder, data = wire.Frames(), wire.request(0, op, body)
    while not (responses := decoder.feed((yield from connection.exchange(data)))):
        data = b""
    ((_, status, payload),) = responses
    assert status == wire.DONE, payload
    return payload


def _number(cluster: str) -> int:
    return HostSettings(GUEST, [], ("", 0), cluster=cluster).cluster


def targets_of(cluster: Cluster, extra_nodes: ExtraNodes) -> Iterator[Target]:
    streams = recorded(cluster)
    folder = Path(cluster.data_dir)
    conversations = _Conversations(folder, streams)
    for service in (cluster.zookeeper, cluster.kv, cluster.sentinel, cluster.kafka):
        for number, member in enumerate(service.members, 1):
            for name, port in member.ports.items():
                yield conversations.target(f"{service.name}/{name}", number, port)
    for number, member in enumerate(cluster.kv.members, 1):
        yield conversations.target("kv/administration", number, str(folder / member.name / "data" / SOCKET))
    yield conversations.target("up/control", 1, (folder / CONTROL).read_text())
    conversations = _Conversations(extra_nodes.folder, streams)
    for owner, own in extra_nodes.ports.items():
        for name, port in own.items():
            target = conversations.target(f"{owner}/{name}", 1, port)
            yield target._replace(tls=tuple(extra_nodes.contexts)) if name.endswith("_tls") else target
    dns = extra_nodes.ports["consul"]["dns"]
    yield conversations.target("consul/datagrams", 1, dns)._replace(kind=socket.SOCK_DGRAM)
    yield conversations.target("kv/administration", 1, str(extra_nodes.folder / "kv/1/data" / SOCKET))
