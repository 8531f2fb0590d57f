"""Cases for the APIs of idempotent and transactional producers."""

from functools import partial

from tests.servers.compat.kafka.api_versions.groups import commit_with_older_epochs
from tests.servers.compat.kafka.api_versions.session import TIMEOUT_MS, UNKNOWN_ID, Session, case
from tests.servers.compat.kafka.cases.harness import ATTRIBUTES_AT, batch, patched
from tests.servers.compat.kafka.cases.records import TRANSACTIONAL

from quorate.servers.kafka.protocol import Api, Message

LONG_MS = 900_000


class Transaction:
    """A transactional producer. Only ``describe`` records a response."""

    def __init__(self, session: Session, suffix: str = "", timeout_ms: int = LONG_MS) -> None:
        self._session = session
        self.name = session.name + suffix
        response = session.call(Api.INIT_PRODUCER_ID, 4, transactional_id=self.name, transaction_timeout_ms=timeout_ms)
        self.id, self.epoch = response["producer_id"], response["producer_epoch"]

    def identity(self, **changes: object) -> Message:
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch, **changes}

    def batch(self, value: bytes) -> bytearray:
        return patched(batch(value, producer=(self.id, self.epoch, 0)), ATTRIBUTES_AT, ">h", TRANSACTIONAL)

    def add(self, topic: str, version: int = 3) -> Transaction:
        """Add partition 0, as a producer does (version 3) or as a leader does for ``transaction.version`` 2 (5)."""
        self._session.call(Api.ADD_PARTITIONS_TO_TXN, version, **_add_partitions(self.identity(), [topic]))
        return self

    def write(self, topic: str, value: bytes) -> None:
        self.add(topic)
        self._session.produce(topic, self.batch(value), self.name)

    def end(self, commit: bool, version: int = 3) -> None:
        self._session.call(Api.END_TXN, version, **self.identity(), committed=commit)
        self.wait("CompleteCommit" if commit else "CompleteAbort")

    def wait(self, *states: str) -> Message:
        def reached(response: Message) -> bool:
            return response["transaction_states"][0]["transaction_state"] in states

        return self._session.poll(Api.DESCRIBE_TRANSACTIONS, 0, reached, transactional_ids=[self.name])

    def describe(self) -> None:
        """Record the coordinator's state, once it has written all markers."""
        self._session.record(self.wait("Empty", "Ongoing", "CompleteCommit", "CompleteAbort"))


def _add_partitions(identity: Message, names: list[str], verify_only: bool = False) -> Message:
    row = {**identity, "topics": [{"name": name, "partitions": [0]} for name in names]}
    old = {f"v3_and_below_{name}": value for name, value in row.items()}
    return {**old, "transactions": [{**row, "verify_only": verify_only}]}


@case(Api.INIT_PRODUCER_ID, 0, 5)
def init_producer_id(session: Session) -> None:
    request = {"transactional_id": session.name, "transaction_timeout_ms": LONG_MS}
    session.success(transactional_id=None)
    producer = session.success(**request)["producer_id"]
    session.success(**request)
    session.failure(transactional_id=session.name, transaction_timeout_ms=LONG_MS + 1)
    session.failure(transactional_id="", transaction_timeout_ms=LONG_MS)
    session.failure(session.ports.brokers[2], **request)
    topic = session.create_topic()
    Transaction(session).add(topic)
    # This request aborts the open transaction, and gets CONCURRENT_TRANSACTIONS.
    session.record(session.send(Api.INIT_PRODUCER_ID, session.version, **request))
    session.success(**request)
    if session.version >= 3:
        session.failure(**request, producer_id=producer, producer_epoch=0)
        session.failure(**request, producer_id=producer)
        for suffix, timeout_ms, version in (("-open", LONG_MS, 3), ("-late", 1, 3), ("-late-tv2", 1, 5)):
            transaction = Transaction(session, suffix, timeout_ms).add(topic, version)
            transaction.wait("CompleteAbort" if timeout_ms == 1 else "Ongoing")
            for _ in range(2):
                session.outcome(**transaction.identity(), transaction_timeout_ms=LONG_MS)


@case(Api.ADD_PARTITIONS_TO_TXN, 0, 5)
def add_partitions_to_txn(session: Session) -> None:
    topic, transaction = session.create_topic(), Transaction(session)
    if session.version >= 4:
        session.failure(**_add_partitions(transaction.identity(), [topic], verify_only=True))
    session.success(**_add_partitions(transaction.identity(), [topic]))
    session.success(**_add_partitions(transaction.identity(), [topic], verify_only=True))
    transaction.describe()
    session.failure(**_add_partitions(transaction.identity(), ["events", "unknown"]))
    session.failure(**_add_partitions(transaction.identity(producer_epoch=5), [topic]))
    session.failure(**_add_partitions(transaction.identity(transactional_id="unknown"), [topic]))
    session.failure(session.ports.brokers[2], **_add_partitions(transaction.identity(), [topic]))


@case(Api.ADD_OFFSETS_TO_TXN, 0, 4)
def add_offsets_to_txn(session: Session) -> None:
    transaction = Transaction(session)
    session.success(**transaction.identity(), group_id=session.name)
    transaction.describe()
    session.failure(**transaction.identity(producer_epoch=5), group_id=session.name)
    session.failure(**transaction.identity(transactional_id="unknown"), group_id=session.name)
    transaction.end(commit=False)


@case(Api.END_TXN, 0, 5)
def end_txn(session: Session) -> None:
    """End a transaction in each state, whichever protocol its producer has used."""
    topic = session.create_topic()

    def end(transaction: Transaction, *decisions: bool) -> None:
        for commit in decisions:
            session.outcome(**transaction.identity(), committed=commit)
            transaction.describe()

    end(Transaction(session, "-empty"), True, False, False)
    for version in (3, 5):
        late = Transaction(session, f"-late-{version}", timeout_ms=1).add(topic, version)
        for commit in (True, False):
            end(Transaction(session, f"-open-{version}-{commit}").add(topic, version), commit, commit, not commit)
            ended = Transaction(session, f"-ended-{version}-{commit}").add(topic, version)
            ended.end(commit, version)
            end(ended, commit, not commit)
        late.wait("CompleteAbort")
        end(late, True, False)
        fenced = Transaction(session, f"-fenced-{version}").add(topic, version)
        Transaction(session, f"-fenced-{version}")
        end(fenced, True, False)
    for version in (3, 5):
        # A late commit, after the producer has begun its next transaction, and after another one has taken over.
        earlier = Transaction(session, f"-next-{version}").add(topic, version)
        earlier.end(True, version)
        identity = earlier.identity(producer_epoch=earlier.epoch + (version == 5))
        session.call(Api.ADD_PARTITIONS_TO_TXN, version, **_add_partitions(identity, [topic]))
        end(earlier, True)
        replaced = Transaction(session, f"-replaced-{version}").add(topic, version)
        replaced.end(True, version)
        Transaction(session, f"-replaced-{version}")
        end(replaced, True, False)
    session.failure(**late.identity(transactional_id="unknown"), committed=True)
    session.failure(**late.identity(producer_id=1 << 40), committed=True)
    session.failure(session.ports.brokers[2], **late.identity(), committed=True)


@case(Api.TXN_OFFSET_COMMIT, 0, 6)
def txn_offset_commit(session: Session) -> None:
    def request(name: str = "events", metadata: str = "m", **changes: object) -> Message:
        row = {"partition_index": 0, "committed_offset": 2, "committed_leader_epoch": 0, "committed_metadata": metadata}
        topic = {"name": name, "topic_id": UNKNOWN_ID if name == "unknown" else session.id(name), "partitions": [row]}
        return transaction.identity(group_id=session.name, topics=[topic], **changes)

    transaction = Transaction(session)
    if session.version < 5:
        session.failure(**request())
        session.call(Api.ADD_OFFSETS_TO_TXN, 3, **transaction.identity(), group_id=session.name)
    session.success(**request())
    session.failure(**request("unknown"))
    session.failure(**request(metadata="x" * 5000))
    session.failure(**request(producer_epoch=5))
    session.failure(session.ports.brokers[2], **request())
    if session.version >= 3:
        session.failure(**request(member_id="stranger", generation_id_or_member_epoch=3))
        session.failure(**{**request(member_id="stranger", generation_id_or_member_epoch=3), "group_id": "unknown"})
    offsets = {"group_id": session.name, "topics": [{"name": "events", "partition_indexes": [0]}]}
    session.record(session.send(Api.OFFSET_FETCH, 7, **offsets, require_stable=True))
    transaction.end(True, 5 if session.version >= 5 else 3)
    session.record(session.call(Api.OFFSET_FETCH, 7, **offsets, require_stable=True))


@case(Api.TXN_OFFSET_COMMIT, 5, 6)
def txn_offset_commit_with_older_epochs(session: Session) -> None:
    transaction = Transaction(session)
    commit_with_older_epochs(session, partial(session.outcome, **transaction.identity()))
    transaction.end(True, 5)


@case(Api.WRITE_TXN_MARKERS, 1, 2)
def write_txn_markers(session: Session) -> None:
    """Abort a transaction at its partition, as kafka-transactions.sh does."""

    def request(name: str, epoch: int, partition: int = 0) -> Message:
        topics = [{"name": name, "partition_indexes": [partition]}]
        marker = {"producer_id": transaction.id, "producer_epoch": epoch, "coordinator_epoch": 0, "topics": topics}
        return {"markers": [marker]}

    topic, transaction = session.create_topic(), Transaction(session)
    transaction.write(topic, b"a")
    session.success(**request(topic, 1))
    session.record(session.call(Api.DESCRIBE_PRODUCERS, 0, topics=[{"name": topic, "partition_indexes": [0]}]))
    session.failure(**request(topic, 0))
    session.failure(**request("unknown", 1))
    session.failure(**request("events", 1, partition=1))


@case(Api.DESCRIBE_PRODUCERS, 0, 0)
def describe_producers(session: Session) -> None:
    topic, transaction = session.create_topic(replicas=[[1], [2]]), Transaction(session)
    transaction.write(topic, b"a")
    session.success(topics=[{"name": topic, "partition_indexes": [0]}])
    transaction.end(commit=True)
    session.success(topics=[{"name": topic, "partition_indexes": [0]}])
    session.success(topics=[{"name": "events", "partition_indexes": [0, 1]}])
    session.failure(topics=[{"name": topic, "partition_indexes": [1, 9]}])
    session.failure(topics=[{"name": name, "partition_indexes": [0]} for name in ("unknown", "in/valid")])


@case(Api.DESCRIBE_TRANSACTIONS, 0, 0)
def describe_transactions(session: Session) -> None:
    Transaction(session).add(session.create_topic())
    session.success(transactional_ids=[session.name])
    session.failure(transactional_ids=["unknown", ""])
    session.failure(session.ports.brokers[2], transactional_ids=[session.name])


@case(Api.LIST_TRANSACTIONS, 0, 2)
def list_transactions(session: Session) -> None:
    topic = session.create_topic()
    ongoing, empty, ended = (Transaction(session, suffix) for suffix in ("-ongoing", "-empty", "-ended"))
    ongoing.add(topic)
    ended.add(topic).end(commit=True)
    own = {"producer_id_filters": [ongoing.id, empty.id, ended.id]}
    session.success(**own)
    session.success(**own, state_filters=["Ongoing", "Dead", "PrepareEpochFence", "Unheard"])
    session.success(**own, state_filters=["Ongoing", "CompleteCommit"], duration_filter=TIMEOUT_MS * 100)
    if session.version >= 1:
        found = session.poll(
            Api.LIST_TRANSACTIONS,
            session.version,
            lambda response: len(response["transaction_states"]) == 3,
            **own,
            duration_filter=0,
        )
        session.record(found)
    if session.version >= 2:
        session.success(transactional_id_pattern=f"{session.name}-e.*")
        session.success(transactional_id_pattern=session.name)
        session.failure(transactional_id_pattern="(")
