"""The service table entry for Kafka. Each member is both a broker and a controller."""

import struct
from collections.abc import Mapping, Sequence
from struct import Struct
from typing import NamedTuple

from quorate.cluster.services.table import (
    ADMIN,
    AUTHORITY,
    HOST,
    KEY_STORE,
    Address,
    LagMeasure,
    MemberLayout,
    ProbeLogin,
    Progress,
    Service,
    StatusProbe,
    build_after,
    jaas_module,
    properties_file,
)
from quorate.common.health import CLUSTER, KAFKA_REQUEST, Health

_FILE = "server.properties"
_METADATA = bytes((0, 0, 0, 14, 0, 3, 0, 2, 0, 0, 0, 1, 255, 255, 255, 255, 255, 255))
"""An encoded Metadata v2 request for all topics. Importing the protocol modules would slow the command down."""
_QUORUM = b"\0\0\0\x27\0\x37\0\0\0\0\0\1\xff\xff\0\2\x13__cluster_metadata\2\0\0\0\0\0\0\0"
"""An encoded DescribeQuorum v0 request."""
_PROBE = len(KAFKA_REQUEST).to_bytes(4) + KAFKA_REQUEST + _METADATA + _QUORUM
"""The three requests of the status probe.

A broker forwards the last one, DescribeQuorum, so the response shows whether the broker can reach the active
controller.
"""
_METADATA_KEY, _DESCRIBE_QUORUM = 3, 55
_NO_CONTROLLER = (7, 41)
"""The error codes REQUEST_TIMED_OUT and NOT_CONTROLLER."""
_HANDSHAKE = b"\0\0\0\x11\0\x11\0\1\0\0\0\1\xff\xff\0\5PLAIN"
"""An encoded SaslHandshake v1 request."""
_AUTHENTICATE = b"\0\x24\0\0\0\0\0\1\xff\xff"
"""The header of a SaslAuthenticate v0 request."""
PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
_INTERNAL_PARTITIONS = ("offsets.topic.num.partitions", "transaction.state.log.num.partitions")
"""The settings for the partition counts of the internal topics, which are lowered in a temporary cluster.

With the defaults, a test's first consumer group or transaction would wait for 50 new logs on each broker.
"""
_I16, _I32 = Struct(">h"), Struct(">i")


def _files(layout: MemberLayout) -> dict[str, str]:
    ports, count, options = layout.ports, len(layout.members), layout.options
    copies, security = min(count, 3), layout.security("kafka")
    listener = security_protocol(bool(security.users), security.tls)
    voters = ",".join(f"{number}@{HOST}:{member['controller']}" for number, member in enumerate(layout.members, 1))
    settings = {
        "process.roles": "broker,controller",
        "node.id": layout.number,
        "listeners": f"{listener}://{options.bind}:{ports['client']},CONTROLLER://{HOST}:{ports['controller']}",
        "advertised.listeners": f"{listener}://{options.host}:{ports['client']}",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": voters,
        "log.dirs": f"{layout.folder}/data",
        "default.replication.factor": copies,
        "min.insync.replicas": copies // 2 + 1,
        "offsets.topic.replication.factor": copies,
        "transaction.state.log.replication.factor": copies,
        "transaction.state.log.min.isr": copies // 2 + 1,
        "group.initial.rebalance.delay.ms": 0,
        "quorate.metrics.address": f"{HOST}:{ports['metrics']}",
    }
    if not options.safeguards:
        settings["quorate.safeguards"] = "false"
    if options.temporary:
        settings |= dict.fromkeys(_INTERNAL_PARTITIONS, 3)
    settings |= {**_security_settings(layout, listener), **options.settings.get("kafka", {})}
    return {**layout.tls_files("kafka"), _FILE: properties_file(settings)}


def security_protocol(sasl: bool, tls: bool) -> str:
    """Return the value of ``security.protocol``, which is also the name of the clients' listener."""
    return ("SASL_" if sasl else "") + ("SSL" if tls else "PLAINTEXT")


def _security_settings(layout: MemberLayout, listener: str) -> dict[str, str]:
    security, prefix = layout.security("kafka"), f"listener.name.{listener.lower()}"
    if listener == "PLAINTEXT":
        return {}
    settings = {
        "listener.security.protocol.map": f"{listener}:{listener},CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": listener,
    }
    if "authorizer.class.name" in layout.options.settings.get("kafka", {}):
        # ANONYMOUS must be a super user, because brokers are anonymous on the controllers' listener.
        settings["super.users"] = f"User:{ADMIN};User:CN={ADMIN};User:ANONYMOUS"
    if security.users:
        users = {f"user_{user}": password for user, password in security.users.items()}
        own = {"username": ADMIN, "password": security.password}
        settings |= {
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "sasl.mechanism.inter.broker.protocol": "PLAIN",
            f"{prefix}.plain.sasl.jaas.config": jaas_module(PLAIN_MODULE, own | users),
            f"{prefix}.scram-sha-256.sasl.jaas.config": jaas_module(SCRAM_MODULE, {}),
            f"{prefix}.scram-sha-512.sasl.jaas.config": jaas_module(SCRAM_MODULE, {}),
        }
    if security.tls:
        settings |= {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": layout.path(KEY_STORE),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": layout.path(AUTHORITY),
            f"{prefix}.ssl.client.auth": "required" if security.mutual else "none",
        }
    return settings


def _credentials(layout: MemberLayout) -> dict[str, str]:
    return layout.credentials("kafka", mechanism="PLAIN", user=ADMIN, password=layout.security("kafka").password)


def _login(credentials: Mapping[str, str]) -> bytes:
    user, password = credentials.get("user", ADMIN), credentials["password"]
    token = f"\0{user}\0{password}".encode()
    request = _AUTHENTICATE + _I32.pack(len(token)) + token
    return _HANDSHAKE + _I32.pack(len(request)) + request


def _skip_login(response: bytes) -> bytes:
    frames = _frames(response)
    return b"".join(frames[2:])


def _page(ports: Mapping[str, int]) -> str:
    return f"http://{HOST}:{ports['metrics']}/metrics"


def _frames(response: bytes) -> list[bytes]:
    """Return the complete responses, each with its length."""
    frames: list[bytes] = []
    at = 0
    while (end := at + _I32.size + int.from_bytes(response[at : at + _I32.size])) <= len(response) and len(frames) < 5:
        frames.append(response[at:end])
        at = end
    return frames


def _is_complete(response: bytes) -> bool:
    """Return whether all responses have arrived, or the first one reports a problem.

    A node that has a problem may never send the later responses.
    """
    frames = _frames(response)
    health = Health.find(frames[0]) if frames else None
    return len(frames) > 2 or (health is not None and bool(health.problem))


class _Reader:
    """Reads the fields of a response in order."""

    def __init__(self, data: bytes, at: int) -> None:
        self._data = data
        self._at = at

    def number(self, kind: Struct) -> int:
        (value,) = kind.unpack_from(self._data, self._at)
        self._at += kind.size
        return int(value)

    def string(self) -> str:
        length = max(self.number(_I16), 0)
        self._at += length
        return self._data[self._at - length : self._at].decode("utf-8", "replace")

    def skip(self, count: int) -> None:
        self._at += count

    def count(self) -> int:
        """Read the length of an array. Raises struct.error if it cannot be right."""
        count = self.number(_I32)
        if not 0 <= count <= len(self._data):
            raise struct.error
        return count

    def ids(self) -> set[int]:
        return {self.number(_I32) for _ in range(self.count())}


class _Metadata(NamedTuple):
    """The summary of a Metadata response. ``behind`` counts the partitions with a running replica out of sync."""

    cluster: str
    controller: int
    brokers: dict[int, Address]
    topics: int
    partitions: int
    leaderless: int
    behind: int


def _metadata(frames: Sequence[bytes]) -> _Metadata | None:
    if len(frames) < 2:
        return None
    read = _Reader(frames[1], 2 * _I32.size)
    brokers: dict[int, Address] = {}
    partitions = leaderless = behind = 0
    try:
        for _ in range(read.count()):
            broker = read.number(_I32)
            brokers[broker] = read.string(), read.number(_I32)
            read.string()
        cluster, controller, topics = read.string(), read.number(_I32), read.count()
        for _ in range(topics):
            read.skip(2)
            read.string()
            read.skip(1)
            for _ in range(read.count()):
                read.skip(6)
                partitions += 1
                leaderless += read.number(_I32) < 0
                replicas, isr = read.ids(), read.ids()
                behind += not brokers.keys().isdisjoint(replicas - isr)
    except struct.error:
        return None
    return _Metadata(cluster, controller, brokers, topics, partitions, leaderless, behind)


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    frames = _frames(responses[0])
    health, found = Health.find(frames[0]) if frames else None, _metadata(frames)
    build = build_after(b"quorate_build_", frames[0]) if frames else "-"
    if health is not None and (health.problem or not _supports(frames[0], _METADATA_KEY)):
        # A controller listener lacks Metadata, and closes the connection after the first response.
        return "" if health.problem else "controller", *["-"] * 5, build
    if found is None:
        return None
    numbers = found.controller, len(found.brokers), found.topics, found.partitions, found.leaderless
    return "broker" if found.brokers else "", *map(str, numbers), build


def _anonymous_status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    """Return the status from ApiVersions alone, which a broker serves before the login."""
    frames = _frames(responses[0])
    if not frames:
        return None
    return "" if _health(responses).problem else "broker", *["-"] * 5, build_after(b"quorate_build_", frames[0])


def _reaches_controller(frames: Sequence[bytes]) -> bool:
    """Return whether a controller has responded to DescribeQuorum.

    The result is also True if the broker does not support that request, as in ZooKeeper mode.
    """
    if len(frames) > 2:
        return int.from_bytes(frames[2][9:11]) not in _NO_CONTROLLER
    return not _supports(frames[0], _DESCRIBE_QUORUM)


def _supports(api_versions: bytes, key: int) -> bool:
    # In an ApiVersions v3 response, byte 10 is the number of APIs plus one. Each API then takes seven bytes, starting
    # with its key.
    return key in api_versions[12 : 4 + 7 * int.from_bytes(api_versions[10:11]) : 7]


def _health(responses: Sequence[bytes]) -> Health:
    """Return the health that a Quorate node reports. For an Apache Kafka broker, derive it from the responses."""
    frames = _frames(responses[0])
    health, found = Health.find(frames[0]), _metadata(frames)
    if found is None or (health is not None and health.problem):
        return health or Health()
    if not _reaches_controller(frames):
        return Health("it reaches no active controller. Start the controllers, and check the network")
    if health is not None:
        return health
    counts = (
        (found.leaderless, "without a leader", "Start the brokers of their replicas"),
        (found.behind, "with a running replica out of sync", "Wait until it has caught up. Stop no broker meanwhile"),
    )
    problems = [f"partitions {what}: {count}. {remedy}" for count, what, remedy in counts if count]
    return Health("", problems, {CLUSTER: found.cluster, "brokers": ", ".join(map(str, sorted(found.brokers)))})


def _progress(address: Address, responses: Sequence[bytes]) -> Progress:
    # Imported here, so that Kafka's protocol is loaded only if the console shows brokers.
    from quorate.servers.kafka.protocol.apis import Api
    from quorate.servers.kafka.protocol.messages import decode_response

    frames = _frames(responses[0])
    quorum = decode_response(Api.DESCRIBE_QUORUM, 0, frames[2][4:])[1]["topics"][0]["partitions"][0]
    if quorum["error_code"] or (found := _metadata(frames)) is None:
        return Progress()
    own = [broker for broker, advertised in found.brokers.items() if advertised == address]
    replicas = [one for one in (*quorum["current_voters"], *quorum["observers"]) if one["replica_id"] in own]
    reached = replicas[0]["log_end_offset"] if replicas else -1
    return Progress([quorum["leader_epoch"]], {"": reached} if reached >= 0 else {}, {"": quorum["high_watermark"]})


SERVICE = Service(
    name="kafka",
    command=("quorate", "kafka"),
    file=_FILE,
    files=_files,
    ports={"client": 100, "controller": 110, "metrics": 70},
    endpoints={"kafka": "client"},
    page=_page,
    columns=("controller", "brokers", "topics", "partitions", "without leader", "build"),
    probes=(StatusProbe(_PROBE, _is_complete, 9092),),
    status=_status,
    health=_health,
    credentials=_credentials,
    login=ProbeLogin(_login, _skip_login, _anonymous_status),
    managed=r"process\.roles|(node|broker)\.id|(advertised\.)?listeners|log\.dirs?|metadata\.log\.dir"
    r"|controller\.(listener\.names|quorum\.(voters|bootstrap\.servers))|quorate\.metrics\.address",
    measure=LagMeasure("metadata records", _progress),
)
