"""The service table entry for Kafka. Each member is both a broker and a controller."""

import struct
from collections.abc import Mapping, Sequence
from struct import Struct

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

_FILE = "server.properties"
_METADATA = bytes((0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 255, 255, 255, 255, 255, 255))
"""An encoded Metadata v1 request for all topics. Importing the protocol modules would slow the command down."""
_QUORUM = b"\0\0\0\x27\0\x37\0\0\0\0\0\1\xff\xff\0\2\x13__cluster_metadata\2\0\0\0\0\0\0\0"
"""An encoded DescribeQuorum v0 request."""
_VERSIONS = b"\0\0\0\x1d\0\x12\0\3\0\0\0\1\xff\xff\0\x0fquorate-status\x021\0"
"""An encoded ApiVersions v3 request. Quorate's brokers report their build and errors to this client software."""
_HANDSHAKE = b"\0\0\0\x11\0\x11\0\1\0\0\0\1\xff\xff\0\5PLAIN"
"""An encoded SaslHandshake v1 request."""
_AUTHENTICATE = b"\0\x24\0\0\0\0\0\1\xff\xff"
"""The header of a SaslAuthenticate v0 request."""
PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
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
        # Brokers are anonymous on the controllers' listener.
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


def _login(password: str) -> bytes:
    token = f"\0{ADMIN}\0{password}".encode()
    request = _AUTHENTICATE + _I32.pack(len(token)) + token
    return _HANDSHAKE + _I32.pack(len(request)) + request


def _skip_login(response: bytes) -> bytes:
    for _ in (_HANDSHAKE, _AUTHENTICATE):
        response = response[_I32.size + _I32.unpack_from(response)[0] :] if _is_complete(response) else b""
    return response


def _page(ports: Mapping[str, int]) -> str:
    return f"http://{HOST}:{ports['metrics']}/metrics"


def _is_complete(response: bytes) -> bool:
    return len(response) >= _I32.size and len(response) >= _I32.size + _I32.unpack_from(response)[0]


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


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    response = responses[0]
    if not _is_complete(response):
        return None
    read = _Reader(response, 2 * _I32.size)
    partitions = leaderless = 0
    try:
        brokers = read.number(_I32)
        for _ in range(brokers):
            read.skip(4)
            read.string()
            read.skip(4)
            read.string()
        controller = read.number(_I32)
        topics = read.number(_I32)
        for _ in range(topics):
            read.skip(2)
            read.string()
            read.skip(1)
            count = read.number(_I32)
            partitions += count
            for _ in range(count):
                read.skip(6)
                leaderless += read.number(_I32) < 0
                for _ in range(2):
                    read.skip(4 * read.number(_I32))
    except struct.error:
        return None
    role = "broker" if brokers else ""
    build = build_after(b"quorate_build_", responses[1])
    return role, str(controller), str(brokers), str(topics), str(partitions), str(leaderless), build


def _internal_errors(responses: Sequence[bytes]) -> int:
    """Read the count, which is the maximum version of a feature. It follows the name and the minimum version, 0."""
    return int.from_bytes(responses[-1].partition(b"quorate_internal_errors\0\0")[2][:2])


def _progress(address: Address, responses: Sequence[bytes]) -> Progress:
    # A node imports Kafka's protocol only if its console shows brokers.
    from quorate.kafka.protocol.apis import Api
    from quorate.kafka.protocol.messages import decode_response

    brokers = decode_response(Api.METADATA, 1, responses[0][4:])[1]["brokers"]
    quorum = decode_response(Api.DESCRIBE_QUORUM, 0, responses[2][4:])[1]["topics"][0]["partitions"][0]
    if quorum["error_code"]:
        return Progress()
    own = [broker["node_id"] for broker in brokers if (broker["host"], broker["port"]) == address]
    replicas = [one for one in (*quorum["current_voters"], *quorum["observers"]) if one["replica_id"] in own]
    reached = replicas[0]["log_end_offset"] if replicas else -1
    return Progress([quorum["leader_epoch"]], {"": reached} if reached >= 0 else {}, {"": quorum["high_watermark"]})


SERVICE = Service(
    name="kafka",
    command=("-m", "quorate", "kafka"),
    file=_FILE,
    files=_files,
    ports={"client": 100, "controller": 110, "metrics": 70},
    endpoints={"kafka": "client"},
    page=_page,
    columns=("controller", "brokers", "topics", "partitions", "without leader", "build"),
    probes=(StatusProbe(_METADATA, _is_complete, 9092), StatusProbe(_VERSIONS, _is_complete, 9092)),
    status=_status,
    internal_errors=_internal_errors,
    credentials=_credentials,
    login=ProbeLogin(_login, _skip_login),
    managed=r"process\.roles|(node|broker)\.id|(advertised\.)?listeners|log\.dirs?|metadata\.log\.dir"
    r"|controller\.(listener\.names|quorum\.(voters|bootstrap\.servers))|quorate\.metrics\.address",
    measure=LagMeasure("metadata records", _progress, (StatusProbe(_QUORUM, _is_complete, 9092),)),
)
