"""The harness that runs one case, in one version of one API, on one cluster.

The requests use Quorate's codec, because no client library has every version. ``test_messages`` checks that codec
against Kafka's classes, and each response must also encode back to the bytes that were received.
"""

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from kafka.record.memory_records import MemoryRecords
from tests.servers.compat.kafka.cases.harness import NOW, batch, codes, rebased, relative, topic
from tests.support.kafka import Cluster
from tests.support.kafka_wire import Wire
from tests.support.processes import SMALL_JAVA, free_ports, wait_until

from quorate.servers.kafka.protocol import Api, Message, decode_response, encode_request, encode_response, read_header
from quorate.servers.kafka.protocol.messages import schemas_of
from quorate.servers.kafka.protocol.schema import Field

TIMEOUT_S = 120
TIMEOUT_MS = TIMEOUT_S * 1000
BROKER, CONTROLLER = "broker", "controller"
"""The kinds of listener."""
BOTH = (BROKER, CONTROLLER)
NO_ID, UNKNOWN_ID = bytes(16), b"unknown-topic-id"
BUSY = frozenset((14, 15, 51))
"""The error codes of a coordinator that is loading, or is still ending the last transaction."""
STALE = BUSY | {3, 5, 6, 9, 16, 78, 88, 100}
"""Also the error codes of a broker that has not applied the latest metadata or markers yet."""

SETTINGS = {
    "auto.leader.rebalance.enable": "false",
    "broker.session.timeout.ms": "600000",
    "replica.lag.time.max.ms": "600000",
    "offsets.commit.timeout.ms": str(TIMEOUT_MS),
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "100",
    "group.consumer.assignment.interval.ms": "0",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT",
    "super.users": "User:ANONYMOUS",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl.plain.sasl.jaas.config": (
        'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'
    ),
}
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}

Recorded = TypeVar("Recorded")
Steps = Callable[["Session"], None]


class Case(NamedTuple):
    """The requests for one version of an API on one kind of listener."""

    listener: str
    api: Api
    version: int
    run: Steps
    compared: bool
    """False if the case runs only on Quorate, mostly because only its own nodes can use the API."""

    @property
    def name(self) -> str:
        return f"{self.listener}-{self.run.__name__}-v{self.version}"


CASES: list[Case] = []


def case(
    api: Api, oldest: int, newest: int, listeners: Sequence[str] = (BROKER,), compared: bool = True
) -> Callable[[Steps], Steps]:
    """Return a decorator that adds a function to CASES, for each listener and each version."""

    def register(run: Steps) -> Steps:
        versions = range(oldest, newest + 1)
        CASES.extend(Case(listener, api, version, run, compared) for listener in listeners for version in versions)
        return run

    return register


class Ports(NamedTuple):
    """The ports of a cluster with the brokers 1 and 2. ``sasl`` is a second listener of broker 1."""

    brokers: dict[int, int]
    controller_id: int
    controller: int
    sasl: int


def configure(kind: str, folder: Path, controllers: int = 0, authorizer: bool = True) -> tuple[Cluster, Ports]:
    """Return a cluster that is not started yet. It has one controller, so that no election can disturb a case.

    That is node 1, or a separate node if ``controllers`` is 1.
    """
    cluster = Cluster(kind, folder, 2, SETTINGS | (AUTHORIZER if authorizer else {}), controllers=controllers)
    voter = (cluster.controllers or cluster.nodes)[0]
    sasl = free_ports(2)
    for node, port in zip(cluster.nodes, sasl, strict=True):
        settings = dict(line.split("=", 1) for line in node.config.read_text().splitlines())
        settings["controller.quorum.voters"] = f"{voter.number}@{voter.host}:{voter.controller_port}"
        if node is not voter:
            settings |= {"process.roles": "broker", "listeners": settings["advertised.listeners"]}
        for name in ("listeners", "advertised.listeners"):
            settings[name] += f",SASL://{node.host}:{port}"
        node.configure(settings, SMALL_JAVA)
    brokers = {node.number: node.port for node in cluster.nodes}
    return cluster, Ports(brokers, voter.number, voter.controller_port, sasl[0])


def prepare(ports: Ports) -> None:
    """Create the topics that cases only read. Broker 1 becomes the coordinator of all groups and transactions."""
    with Session(ports) as session:
        for name in ("__consumer_offsets", "__transaction_state"):
            session.create_topic(name, configs={"cleanup.policy": "compact"})
        session.create_topic("events", [[1, 2], [2, 1]])
        session.produce("events", batch(b"a", b"b", b"c"))
        session.produce("events", batch(b"d", at=NOW + 5, codec=1))
        session.call(Api.OFFSET_FETCH, 7, group_id="loaded", topics=None)
        session.call(Api.INIT_PRODUCER_ID, 4, transactional_id="loaded", transaction_timeout_ms=1)


def _fit(fields: list[Field], message: Message, version: int) -> Message:
    """Return a message without the fields that this version lacks."""
    known = {field.name: field for field in fields}
    fitted = {}
    for name, value in message.items():
        field = known[name]
        if not field.within(version):
            continue
        if field.fields and value is not None:
            value = (
                [_fit(field.fields, item, version) for item in value]
                if field.array
                else _fit(field.fields, value, version)
            )
        fitted[name] = value
    return fitted


class Session:
    """The connections of one case, and the responses that it has recorded for the comparison.

    A request may have the fields of all versions. ``to`` is a port, by default that of broker 1.
    """

    def __init__(self, ports: Ports, case: Case | None = None) -> None:
        self.ports = ports
        self.api, self.version = (case.api, case.version) if case else (Api.API_VERSIONS, 0)
        self.name = case.name if case else ""
        """A name for topics, groups and transactional IDs that no other case uses."""
        self.responses: list[Any] = []
        self.sent: set[tuple[Api, int]] = set()
        self._wires: dict[int, Wire] = {}
        self._topics = {NO_ID: "no ID", UNKNOWN_ID: "the unknown ID"}
        self.on_controller = case is not None and case.listener == CONTROLLER
        self.node, self.port = (ports.controller_id, ports.controller) if self.on_controller else (1, ports.brokers[1])
        """The node and the port that get the requests under test."""

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *error: object) -> None:
        for port in list(self._wires):
            self.disconnect(port)

    def wire(self, port: int) -> Wire:
        if port not in self._wires:
            self._wires[port] = Wire("127.0.0.1", port, TIMEOUT_S)
        return self._wires[port]

    def disconnect(self, port: int) -> None:
        self._wires.pop(port).close()

    def frame(self, api: Api, version: int, **fields: Any) -> bytes:
        """Encode a request without its length."""
        self.sent.add((api, version))
        return encode_request(api, version, 1, "client", _fit(schemas_of(api)[0].fields, fields, version))[4:]

    def send(self, api: Api, version: int, to: int = 0, /, **fields: Any) -> Message:
        """Send a request once, and return its response."""
        wire, request = self.wire(to or self.ports.brokers[1]), self.frame(api, version, **fields)
        wire.send_frame(request)
        frame = wire.frame()
        response = decode_response(api, version, frame)[1]
        assert encode_response(read_header(request)[0], response)[4:] == frame, f"{api.name}: {response}"
        return response

    def poll(self, api: Api, version: int, until: Callable[[Message], Any], to: int = 0, /, **fields: Any) -> Message:
        """Repeat a request until its response meets a condition, and return that response."""
        last: Message = {}

        def condition() -> bool:
            last.update(self.send(api, version, to, **fields))
            return bool(until(last))

        try:
            wait_until(condition, TIMEOUT_S, f"the expected response to {api.name} version {version}")
        except Exception as error:
            error.add_note(f"The last response was {last}")
            raise
        return last

    def call(self, api: Api, version: int, to: int = 0, /, **fields: Any) -> Message:
        """Send a request that must succeed, with retries while the broker is not ready for it."""
        response = self.poll(api, version, lambda found: not STALE.intersection(codes(found)), to, **fields)
        assert not codes(response), f"{api.name} version {version}: {response}"
        return response

    # ---- Requests in the API and version of the case, by default to its listener

    def success(self, to: int = 0, /, **fields: Any) -> Message:
        """Record the response to a request that must succeed."""
        return self.record(self.call(self.api, self.version, to or self.port, **fields))

    def outcome(self, to: int = 0, /, **fields: Any) -> Message:
        """Record the response to a request whose error codes depend on the version."""
        to = to or self.port
        return self.record(
            self.poll(self.api, self.version, lambda found: not BUSY.intersection(codes(found)), to, **fields)
        )

    def failure(self, to: int = 0, /, **fields: Any) -> Message:
        """Record the response to a request that must fail."""
        response = self.outcome(to, **fields)
        assert codes(response), response
        return response

    def record(self, response: Recorded) -> Recorded:
        """Add a response to the comparison. The case may still remove entries that belong to other cases."""
        self.responses.append(response)
        return response

    def closed(self, port: int) -> None:
        """Wait until the server closes the connection without a further response."""
        try:
            frame = self.wire(port).frame()
        except ConnectionError:
            self.disconnect(port)
        else:
            raise AssertionError(f"expected a closed connection, but got {frame!r}")

    # ---- Common steps

    def metadata(self, name: str, until: Callable[[Message], Any] = lambda found: found["partitions"]) -> Message:
        """Return a topic's metadata, once it meets a condition on both brokers."""
        for port in self.ports.brokers.values():
            (found,) = self.poll(
                Api.METADATA,
                12,
                lambda response: until(response["topics"][0]),
                port,
                topics=[{"name": name}],
                allow_auto_topic_creation=False,
            )["topics"]
        self._topics.setdefault(found["topic_id"], f"the ID of {name}")
        return dict(found)

    def id(self, name: str) -> bytes:
        return bytes(self.metadata(name)["topic_id"])

    def create_topic(
        self, name: str = "", replicas: Sequence[Sequence[int]] = ((1,),), configs: dict[str, str] | None = None
    ) -> str:
        """Create a topic, by default with the case's name, and wait until its leaders serve it."""
        name = name or self.name
        self.call(Api.CREATE_TOPICS, 7, topics=[topic(name, assignments=replicas, configs=configs)])
        self.metadata(name)
        for partition, (leader, *_) in enumerate(replicas):
            if leader in self.ports.brokers:
                topics = [{"name": name, "partitions": [{"partition_index": partition, "timestamp": -1}]}]
                self.call(Api.LIST_OFFSETS, 7, self.ports.brokers[leader], replica_id=-1, topics=topics)
        return name

    def produce(self, name: str, data: bytearray, transactional_id: str | None = None) -> None:
        topics = [{"name": name, "partition_data": [{"index": 0, "records": bytes(data)}]}]
        self.call(Api.PRODUCE, 11, transactional_id=transactional_id, acks=-1, timeout_ms=TIMEOUT_MS, topic_data=topics)

    # ---- The comparison

    def normalized(self) -> list[Any]:
        """Return the recorded responses, without what differs between clusters or over time."""
        return [self._normalize(response, "") for response in self.responses]

    def _normalize(self, value: Any, key: str) -> Any:
        if isinstance(value, dict):
            # Producers read the log start offset of only one error, UNKNOWN_PRODUCER_ID, which neither broker sends.
            unread = "log_start_offset" if value.get("error_code") and "base_offset" in value else ""
            return {name: self._normalize(item, name) for name, item in value.items() if name != unread}
        if isinstance(value, list):
            items = [self._normalize(item, key) for item in value]
            # Apache Kafka returns entries in hash table order.
            return sorted(items, key=repr) if items and isinstance(items[0], dict) else items
        if key == "records" and value:
            return _batches(value)
        if key == "topic_id":
            return self._topics.get(value, "an ID")
        if key == "port" and value in self.ports.brokers.values():
            return next(f"the port of {node}" for node, port in self.ports.brokers.items() if port == value)
        if key in _VARYING and value not in (-1, "", None, *_VARYING[key]):
            return "a value"
        return _VARYING_TEXT.sub("a value", value) if isinstance(value, str) else relative(value)


_VARYING: dict[str, tuple[int, ...]] = {
    **dict.fromkeys(("cluster_id", "controller_id", "member_id", "leader", "log_dir", "producer_id"), ()),
    **dict.fromkeys(("broker_epoch", "finalized_features_epoch", "producer_id_start"), ()),
    **dict.fromkeys(("session_id", "total_bytes", "usable_bytes", "last_timestamp", "transaction_start_time_ms"), (0,)),
}
"""Fields that differ between clusters, each with the values that have a meaning of their own, apart from -1."""
_VARYING_TEXT = re.compile(r"(?<=controller )\d+|\d{12,}")


def _batches(data: bytes) -> list[Any]:
    """Return the content of record batches, without producer IDs and the timestamps of markers."""
    found: list[Any] = []
    batches = MemoryRecords(data)
    while (each := batches.next_batch()) is not None:
        assert each.validate_crc()
        stored, data = data[: each.size_in_bytes], data[each.size_in_bytes :]
        header = (each.base_offset, each.leader_epoch, each.attributes, each.producer_epoch, each.base_sequence)
        if each.is_control_batch:
            found.append((header, [row.type for row in each]))
        elif each.has_producer_id():
            found.append((header, [(row.offset, relative(row.timestamp), row.value) for row in each]))
        else:
            found.append((header, rebased(bytes(stored))))
    return found
