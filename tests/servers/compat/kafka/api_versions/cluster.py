"""Cases for the APIs that describe and change the cluster, and for those that brokers send to the controller."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.servers.compat.kafka.api_versions.session import BOTH, CONTROLLER, TIMEOUT_MS, UNKNOWN_ID, Session, case

from quorate.servers.kafka.controller.metadata_fetch import TOPIC, TOPIC_ID
from quorate.servers.kafka.protocol import Api, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.messages import pack

SOFTWARE = {"client_software_name": "test", "client_software_version": "1.0"}
MISSING_FEATURES = ("kraft.version", "share.version", "streams.version")
GUEST = 50
"""The ID of the broker whose part the cases play."""
DIRECTORY = b"guest-directory!"


def _cluster_id(session: Session) -> str:
    return str(session.call(Api.DESCRIBE_CLUSTER, 0)["cluster_id"])


@case(Api.API_VERSIONS, 0, 5, BOTH)
def api_versions(session: Session) -> None:
    def shared(response: Message) -> None:
        """Remove what Quorate lacks. Another test compares the whole list of APIs."""
        response["api_keys"] = [row for row in response["api_keys"] if row["api_key"] == Api.CREATE_TOPICS]
        for field in ("supported_features", "finalized_features"):
            response[field] = [row for row in response[field] if row["name"] not in MISSING_FEATURES]

    shared(session.success(**SOFTWARE))
    if session.version >= 3:
        session.failure(client_software_name="in valid", client_software_version="1.0")
    if session.version >= 5:
        for cluster_id in (_cluster_id(session), "other", None):
            shared(session.outcome(**SOFTWARE, cluster_id=cluster_id, node_id=session.node))


@case(Api.DESCRIBE_CLUSTER, 0, 2, BOTH)
def describe_cluster(session: Session) -> None:
    own, other = (2, 1) if session.on_controller else (1, 2)
    for options in ({}, {"include_cluster_authorized_operations": True, "include_fenced_brokers": True}):
        if session.on_controller and session.version >= 1:
            # Apache Kafka lists a controller once it has registered.
            session.poll(
                session.api,
                session.version,
                lambda response: response["brokers"],
                session.port,
                endpoint_type=own,
            )
            response = session.success(endpoint_type=own, **options)
            assert [(row["broker_id"], row["port"]) for row in response.pop("brokers")] == [
                (session.node, session.port)
            ]
        else:
            session.outcome(endpoint_type=own, **options)
    if session.version >= 1:
        session.failure(endpoint_type=other)
        session.failure(endpoint_type=9)


@case(Api.DESCRIBE_QUORUM, 0, 2, BOTH)
def describe_quorum(session: Session) -> None:
    def complete(response: Message) -> bool:
        observers = {row["replica_id"] for row in response["topics"][0]["partitions"][0]["observers"]}
        return observers == session.ports.brokers.keys() - {session.ports.controller_id}

    topics = [{"topic_name": TOPIC, "partitions": [{"partition_index": 0}]}]
    response = session.record(session.poll(session.api, session.version, complete, session.port, topics=topics))
    (partition,) = response["topics"][0]["partitions"]
    (leader,) = partition.pop("current_voters")
    assert leader["replica_id"] == partition.pop("leader_id") == session.ports.controller_id
    assert leader["log_end_offset"] >= partition.pop("high_watermark") > 0
    assert partition.pop("leader_epoch") > 0
    assert (leader["last_caught_up_timestamp"] > 0) == (session.version >= 1)
    assert all(row["log_end_offset"] <= leader["log_end_offset"] for row in partition.pop("observers"))
    ports = {row["node_id"]: row["listeners"][0]["port"] for row in response.pop("nodes")}
    assert ports == ({session.ports.controller_id: session.ports.controller} if session.version >= 2 else {})
    session.failure(topics=[{"topic_name": "events", "partitions": [{"partition_index": 0}]}])


def _update(name: str, level: int, downgrade: bool = False) -> Message:
    kind = {"allow_downgrade": downgrade, "upgrade_type": 2 if downgrade else 1}
    return {"feature_updates": [{"feature": name, "max_version_level": level, **kind}]}


@case(Api.UPDATE_FEATURES, 0, 2, BOTH)
def update_features(session: Session) -> None:
    session.success(**_update("group.version", 1))
    session.failure(**_update("group.version", 9))
    session.failure(**_update("transaction.version", 1))
    session.failure(**_update("unheard.version", 1))


@case(Api.UPDATE_FEATURES, 0, 0, BOTH)
def downgrade_is_refused(session: Session) -> None:
    """Apache Kafka ignores ``allow_downgrade``."""
    session.failure(**_update("transaction.version", 1, downgrade=True))


@case(Api.UPDATE_FEATURES, 1, 2, BOTH)
def downgrade_feature(session: Session) -> None:
    session.success(**_update("transaction.version", 1, downgrade=True))
    session.success(**_update("transaction.version", 2))
    # The controller has both changes. Wait until the brokers have them too.
    session.create_topic()


@case(Api.ADD_RAFT_VOTER, 0, 1, BOTH)
def add_raft_voter(session: Session) -> None:
    """Only errors are compared, because Apache Kafka cannot change a static quorum."""
    voter = {"voter_id": GUEST, "voter_directory_id": DIRECTORY, "timeout_ms": TIMEOUT_MS}
    for cluster_id, name in (("other", "CONTROLLER"), (_cluster_id(session), "OTHER")):
        listeners = [{"name": name, "host": "127.0.0.1", "port": 1}]
        # The messages show Java objects.
        session.failure(**voter, cluster_id=cluster_id, listeners=listeners).pop("error_message")


@case(Api.REMOVE_RAFT_VOTER, 0, 0, BOTH)
def remove_raft_voter(session: Session) -> None:
    session.failure(cluster_id="other", voter_id=GUEST, voter_directory_id=DIRECTORY).pop("error_message")


# ---- Requests of a broker


def _registration(session: Session) -> Message:
    features = [
        {"name": row["name"], "min_supported_version": row["min_version"], "max_supported_version": row["max_version"]}
        for row in session.call(Api.API_VERSIONS, 4, **SOFTWARE)["supported_features"]
    ]
    return {
        "broker_id": GUEST,
        "cluster_id": _cluster_id(session),
        "incarnation_id": b"guest-process-id",
        "listeners": [{"name": "PLAINTEXT", "host": "127.0.0.1", "port": 1}],
        "features": features,
        "rack": None,
        "log_dirs": [DIRECTORY],
    }


def _wait_for_guest(session: Session, registered: bool) -> None:
    def condition(response: Message) -> bool:
        return any(row["broker_id"] == GUEST for row in response["brokers"]) == registered

    for port in session.ports.brokers.values():
        session.poll(Api.DESCRIBE_CLUSTER, 2, condition, port, include_fenced_brokers=True)


@contextmanager
def _guest(session: Session, unfenced: bool = False) -> Iterator[Message]:
    """Register a third broker for a while, and yield its ID and epoch."""
    port = session.ports.controller
    epoch = session.call(Api.BROKER_REGISTRATION, 4, port, **_registration(session))["broker_epoch"]
    identity = {"broker_id": GUEST, "broker_epoch": epoch}
    try:
        if unfenced:
            session.call(Api.BROKER_HEARTBEAT, 1, port, **identity, current_metadata_offset=epoch + 1000)
        _wait_for_guest(session, registered=True)
        yield identity
    finally:
        session.send(Api.UNREGISTER_BROKER, 0, broker_id=GUEST)
        _wait_for_guest(session, registered=False)


@case(Api.UNREGISTER_BROKER, 0, 0, BOTH)
def unregister_broker(session: Session) -> None:
    with _guest(session):
        session.success(broker_id=GUEST)
        session.failure(broker_id=GUEST)


@case(Api.LIST_PARTITION_REASSIGNMENTS, 0, 0, BOTH)
def list_partition_reassignments(session: Session) -> None:
    name = session.create_topic()
    with _guest(session, unfenced=True):
        topics = [{"name": name, "partitions": [{"partition_index": 0, "replicas": [GUEST]}]}]
        session.call(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics)
        session.success(topics=[{"name": each, "partition_indexes": [0, 9]} for each in (name, "unknown")])
        session.success(topics=None)
        session.call(Api.DELETE_TOPICS, 6, topics=[{"name": name}], timeout_ms=TIMEOUT_MS)


@case(Api.BROKER_REGISTRATION, 0, 4, [CONTROLLER])
def broker_registration(session: Session) -> None:
    with _guest(session, unfenced=True):
        request = _registration(session)
        session.outcome(**request)
        session.failure(**{**request, "incarnation_id": b"other-process-id"})
        session.failure(**{**request, "cluster_id": "other"})
        session.failure(**{**request, "features": [{**row, "max_supported_version": 7} for row in request["features"]]})


@case(Api.BROKER_HEARTBEAT, 0, 2, [CONTROLLER])
def broker_heartbeat(session: Session) -> None:
    with _guest(session) as identity:
        ahead = identity["broker_epoch"] + 1000
        for offset, fence in ((0, False), (ahead, False), (ahead, True)):
            # The offset is Quorate's own tagged field.
            session.success(**identity, current_metadata_offset=offset, want_fence=fence).pop("metadata_offset")
        session.success(**identity, current_metadata_offset=ahead, want_shut_down=True).pop("metadata_offset")
        session.failure(broker_id=GUEST, broker_epoch=1)


@case(Api.ALLOCATE_PRODUCER_IDS, 0, 0, [CONTROLLER])
def allocate_producer_ids(session: Session) -> None:
    with _guest(session) as identity:
        session.success(**identity)
        session.failure(broker_id=GUEST, broker_epoch=1)


@case(Api.ALTER_PARTITION, 2, 3, [CONTROLLER])
def alter_partition(session: Session) -> None:
    def request(topic_id: bytes, leader_epoch: int = 0) -> Message:
        row = {"leader_epoch": leader_epoch, "new_isr": [GUEST], "new_isr_with_epochs": [identity]}
        return {**identity, "topics": [{"topic_id": topic_id, "partitions": [row]}]}

    with _guest(session, unfenced=True) as identity:
        topic_id = session.id(session.create_topic(replicas=[[GUEST, 1]]))
        session.success(**request(topic_id))
        session.failure(**request(topic_id))
        session.failure(**request(topic_id, leader_epoch=-1))
        session.failure(**request(UNKNOWN_ID))
        session.failure(**{**request(topic_id), "broker_epoch": 1})
        session.call(Api.DELETE_TOPICS, 6, topics=[{"topic_id": topic_id}], timeout_ms=TIMEOUT_MS)


@case(Api.ASSIGN_REPLICAS_TO_DIRS, 0, 0, [CONTROLLER])
def assign_replicas_to_dirs(session: Session) -> None:
    def request(topic_id: bytes, partition: int = 0) -> Message:
        topics = [{"topic_id": topic_id, "partitions": [{"partition_index": partition}]}]
        return {**identity, "directories": [{"id": DIRECTORY, "topics": topics}]}

    with _guest(session, unfenced=True) as identity:
        topic_id = session.id(session.create_topic(replicas=[[GUEST]]))
        session.success(**request(topic_id))
        session.failure(**request(topic_id, partition=9))
        session.failure(**request(session.id("events")))
        session.failure(**request(UNKNOWN_ID))
        session.call(Api.DELETE_TOPICS, 6, topics=[{"topic_id": topic_id}], timeout_ms=TIMEOUT_MS)


@case(Api.FETCH, 4, 17, [CONTROLLER], compared=False)
def fetch_metadata(session: Session) -> None:
    topics = [{"topic": TOPIC, "topic_id": TOPIC_ID, "partitions": [{"fetch_offset": 0}]}]
    (partition,) = session.success(topics=topics)["responses"][0]["partitions"]
    assert partition["high_watermark"] > 0
    assert partition["records"]


@case(Api.FETCH_SNAPSHOT, 0, 1, [CONTROLLER], compared=False)
def fetch_snapshot(session: Session) -> None:
    (partition,) = session.success(topics=[{"name": TOPIC, "partitions": [{}]}])["topics"][0]["partitions"]
    assert len(partition["unaligned_records"]) == partition["size"] > 0
    session.failure(topics=[{"name": TOPIC, "partitions": [{"position": 1 << 40}]}])


@case(Api.ENVELOPE, 0, 0, [CONTROLLER], compared=False)
def envelope(session: Session) -> None:
    api = Api.LIST_PARTITION_REASSIGNMENTS
    fields: Message = {
        "request_data": encode_request(api, 0, 7, None, {"timeout_ms": TIMEOUT_MS})[4:],
        "client_host_address": bytes((127, 0, 0, 1)),
    }
    principal = pack("DefaultPrincipalData", 0, {"type": "User", "name": "ANONYMOUS"})
    data = session.success(**fields, request_principal=principal)["response_data"]
    correlation_id, response = decode_response(api, 0, data)
    assert (correlation_id, response["error_code"]) == (7, 0)
    session.failure(**fields, request_principal=b"")
