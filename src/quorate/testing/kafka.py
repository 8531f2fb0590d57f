"""The Kafka brokers of a test cluster."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import closing, suppress
from functools import wraps
from http.client import HTTPConnection
from typing import Any, TypeVar

from quorate.cluster.control_client import ClusterError
from quorate.cluster.inspection.errors import AlreadyExistsError, NotFoundError, UnreachableError
from quorate.cluster.inspection.kafka import KafkaClient, Login, NewRecord, Partition, Record
from quorate.cluster.inspection.kafka.connections import RetriableError
from quorate.cluster.services.kafka import PLAIN_MODULE, SCRAM_MODULE, security_protocol
from quorate.cluster.services.table import ADMIN, jaas_module
from quorate.common.properties import escape
from quorate.common.time_units import SECOND
from quorate.runtime import real_clock
from quorate.testing import kafka_admin
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import HostsService, Member, SharedState
from quorate.testing.specs import Kafka, text_of

Value = TypeVar("Value")


class KafkaService(HostsService):
    """The Kafka brokers. ``hosts`` is the value for ``bootstrap.servers``, and ``leader`` is the active controller.

    The helpers connect as ``admin``, retry while leaders change, and raise a ``QuorateError`` if they fail. In the
    methods that return client settings, ``user`` is ``admin`` or one of the specification's ``users``. The helpers use
    the real time, also under freezegun.
    """

    name = "kafka"
    leader_roles = ("controller",)

    def __init__(self, service_set: SharedState) -> None:
        super().__init__(service_set)
        self._emptied: set[str] = set()
        """The topics that ``reset`` has kept, and that ``create_topic`` has not been asked for since."""

    @property
    def aio(self) -> AsyncKafkaHelpers:
        """The helpers as coroutines, which let the other tasks of an async test run: ``await kafka.aio.records(…)``."""
        return AsyncKafkaHelpers(self)

    def _run(self, work: Callable[[KafkaClient], Awaitable[Value]], extra_seconds: float = 0.0) -> Value:
        password = self._credentials.get("password")
        login = (
            Login(self._credentials.get("mechanism", "PLAIN"), self._login_name(ADMIN), password) if password else None
        )

        async def run() -> Value:
            async with KafkaClient(
                self.hosts, tls=self.ssl_context(), login=login, timeout=TIMEOUT / SECOND / 2
            ) as client:
                return await work(client)

        return self._client.run(run(), TIMEOUT / SECOND + extra_seconds)

    # ---- Helpers

    def create_topic(
        self,
        name: str,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, str | int | float | bool] | None = None,
    ) -> None:
        """Create a topic, and return once the brokers know it. A topic from before ``reset`` is no obstacle.

        Such a topic stays if it matches the arguments. Otherwise it is replaced, which can stall running clients.

        Args:
            name: The topic's name.
            partitions: The number of partitions, or None for the brokers' default.
            replication_factor: The number of replicas of each partition, or None for the brokers' default.
            config: Topic settings, such as ``retention.ms``.
        """
        settings = {key: text_of(value) for key, value in (config or {}).items()}
        arguments = partitions, replication_factor, settings

        async def work(client: KafkaClient) -> None:
            if name in self._emptied:
                with suppress(NotFoundError):
                    if await kafka_admin.is_like_new_topic(client, name, *arguments):
                        return  # Running clients go on only if the topic stays.
                    await client.delete_topic(name)
            await client.create_topic(name, *arguments)

        self._run(work)
        self._emptied.discard(name)

    def produce(
        self,
        topic: str,
        *values: bytes | str | None,
        key: bytes | str | None = None,
        headers: Mapping[str, bytes | str | None] | None = None,
        partition: int | None = None,
    ) -> list[Record]:
        """Write one record for each value, and return them with their offsets once they are acknowledged.

        Text is encoded as UTF-8. The records of one call go to one partition.

        Args:
            topic: The topic's name. A missing topic is created.
            *values: The records' values. None is a tombstone.
            key: The key of every record. It selects the partition as in Kafka's Java producer.
            headers: The headers of every record.
            partition: The partition, instead of the one that the key selects.
        """
        pairs = [(name, _encoded(value)) for name, value in (headers or {}).items()]
        records = [NewRecord(_encoded(value), _encoded(key), pairs, partition) for value in values]

        async def work(client: KafkaClient) -> list[Record]:
            if topic not in [found.name for found in await client.topics(offsets=False)]:
                with suppress(AlreadyExistsError):
                    await client.create_topic(topic)
            return await client.produce(topic, records)

        return self._run(work)

    def records(self, topic: str, *, at_least: int = 0, timeout: float = 30.0) -> list[Record]:
        """Return all records of a topic, without those of open or aborted transactions. No group is joined.

        Each partition is in order, and the partitions are merged by timestamp.

        Args:
            topic: The topic's name.
            at_least: Wait until the topic exists and has this many records.
            timeout: How long to wait for them, in seconds.

        Raises:
            TimeoutError: The topic has too few records.
        """
        found: list[Record] = []

        async def missing(client: KafkaClient) -> str:
            try:
                found[:] = await client.read(topic, limit=None, max_bytes=None)
            except NotFoundError as error:
                if not at_least:
                    raise
                return str(error)
            return f"topic {topic} has {len(found)} records, expected {at_least}" if len(found) < at_least else ""

        self._wait(missing, timeout)
        return found

    def wait_for_group(self, group: str, topic: str, *, timeout: float = 30.0) -> None:
        """Wait until a consumer group has committed its offsets beyond all records that the topic has now.

        The group need not exist yet. Transaction markers and aborted records do not count as lag.

        Args:
            group: The group's id.
            topic: The topic's name.
            timeout: The time limit, in seconds.

        Raises:
            TimeoutError: The group is still behind after ``timeout`` seconds.
        """
        newest: dict[int, int] = {}

        async def find_newest(client: KafkaClient) -> None:
            for partition in (await client.topic(topic, offsets=False)).partitions:
                for record in await client.read(topic, partitions=[partition.id], last=1):
                    newest[partition.id] = record.offset

        async def missing(client: KafkaClient) -> str:
            try:
                offsets = (await client.group(group)).offsets if newest else []
            except NotFoundError as error:
                return str(error)
            committed = {offset.partition: offset.committed for offset in offsets if offset.topic == topic}
            return "; ".join(
                f"group {group} has committed {committed.get(number)} in {topic}-{number}, expected {last + 1}"
                for number, last in newest.items()
                if (committed.get(number) or 0) <= last
            )

        self._run(find_newest)
        self._wait(missing, timeout)

    def _wait(self, missing: Callable[[KafkaClient], Awaitable[str]], timeout: float) -> None:
        """Poll until ``missing`` returns "". On timeout, raise TimeoutError with the last text that it returned."""

        async def work(client: KafkaClient) -> str:
            clock = asyncio.get_running_loop().time
            until = clock() + timeout
            while True:
                reason = await missing(client)
                if not reason or clock() >= until:
                    return reason
                await asyncio.sleep(0.02)

        if reason := self._run(work, timeout):
            with suppress(RuntimeError):
                asyncio.get_running_loop()
                reason += "; this call has blocked the test's event loop, which the helpers of kafka.aio do not"
            raise TimeoutError(f"after {timeout:g} s, {reason}")

    def partition(self, topic: str, partition: int = 0) -> Partition:
        """Return a partition's replicas, ISR and high watermark (``end_offset``), as its leader reports them.

        Brokers appear as their member numbers. The errors are those of ``leader_of``.
        """
        return self._at_leader(
            topic,
            partition,
            lambda client, leader: kafka_admin.describe_partition(client, leader.address, topic, partition),
        )

    def log_end_offsets(self, topic: str, partition: int = 0) -> dict[int, int]:
        """Return the offset after the last record of each running replica, by member number.

        Unlike the high watermark, it includes the records that are not committed yet. This method raises OSError if a
        broker is paused.
        """
        sample = f'kafka_log_log_logendoffset{{partition="{partition}",topic="{topic}"}} '
        offsets: dict[int, int] = {}
        for row in self._control.members(self.name):
            if "metrics" not in row.ports:
                raise ClusterError(f"{row.name} has no port for metrics, from which the offsets are read")
            if row.pid:
                with closing(HTTPConnection(row.host, row.ports["metrics"], timeout=TIMEOUT / SECOND)) as connection:
                    connection.request("GET", "/metrics")
                    lines = connection.getresponse().read().decode().splitlines()
                for line in lines:
                    if line.startswith(sample):
                        offsets[row.number] = int(line.removeprefix(sample))
        return offsets

    def leader_of(self, topic: str, partition: int = 0) -> Member:
        """Return the broker that leads a partition.

        This waits for an election if necessary, and raises ClusterError if there is no leader.
        """

        async def found(_: KafkaClient, leader: Member) -> Member:
            return leader

        return self._at_leader(topic, partition, found)

    def _at_leader(self, topic: str, partition: int, work: Callable[[KafkaClient, Member], Awaitable[Value]]) -> Value:
        """Call ``work`` with a partition's leader, and again with the next one after a retriable error."""

        async def attempt(client: KafkaClient) -> Value:
            partitions = (await client.topic(topic, offsets=False)).partitions
            if not 0 <= partition < len(partitions):
                raise NotFoundError(f"topic {topic} has no partition {partition}")
            number = partitions[partition].leader
            # A broker may still name a leader that has just been killed.
            if number is None or not self[number].pid:
                raise RetriableError(f"partition {partition} of {topic} has no leader")
            return await work(client, self[number])

        try:
            return self._run(lambda client: client.retry(lambda: attempt(client)))
        except (UnreachableError, NotFoundError) as error:
            raise ClusterError(str(error)) from None

    def coordinator_of(self, id: str, *, transactional: bool = False) -> Member:
        """Return the running broker that coordinates the consumer group ``id``.

        If ``transactional`` is true, ``id`` is a producer's transactional id instead.
        """

        async def attempt(client: KafkaClient) -> Member:
            member = self[(await client.coordinator(id, transactional=transactional))["node_id"]]
            if not member.pid:
                raise RetriableError(f"the coordinator of {id} is down")
            return member

        return self._run(lambda client: client.retry(lambda: attempt(client)))

    def move_coordinator(self, id: str, *, transactional: bool = False) -> Member:
        """Restart the broker that ``coordinator_of`` returns, as in a rolling upgrade, and return its successor."""
        if len(self.members) == 1:
            raise ClusterError("a coordinator cannot move in a cluster with one broker")
        old = self.coordinator_of(id, transactional=transactional)
        old.stop()
        try:
            return self.coordinator_of(id, transactional=transactional)
        finally:
            old.start()

    def rebalance(self, group: str) -> None:
        """Force a rebalance. The members lose their partitions as after a session timeout, and join again."""
        began = real_clock.wall()
        self._run(lambda client: client.retry(lambda: kafka_admin.rebalance(client, group)))
        self._control.faults.append((began, f"rebalance {group}"))

    # ---- Client settings

    @property
    def _mechanism(self) -> str:
        return (self._spec.sasl or "") if isinstance(self._spec, Kafka) else self._credentials.get("mechanism", "")

    def _settings(self, user: str, names: str) -> dict[str, Any]:
        """Return the connection settings under the names that a client library uses. Empty values are omitted.

        ``names`` contains one name for each entry of ``values``, separated by spaces. The name "-" omits that entry.
        """
        password = self._password(user)
        values = (
            self.hosts,
            security_protocol(bool(password), bool(self.ca_file)),
            self._mechanism,
            password and self._login_name(user),
            password,
            self.ca_file,
            self.certificate_file,
            self.key_file,
        )
        return {name: value for name, value in zip(names.split(), values, strict=True) if value and name != "-"}

    def confluent_config(self, user: str = ADMIN) -> dict[str, Any]:
        """Return the settings for confluent-kafka and librdkafka: ``Producer(kafka.confluent_config())``."""
        return self._settings(
            user,
            "bootstrap.servers security.protocol sasl.mechanism sasl.username sasl.password "
            "ssl.ca.location ssl.certificate.location ssl.key.location",
        )

    def kafka_python_config(self, user: str = ADMIN) -> dict[str, Any]:
        """Return the arguments for kafka-python: ``KafkaProducer(**kafka.kafka_python_config())``."""
        names = "bootstrap_servers security_protocol sasl_mechanism sasl_plain_username sasl_plain_password - - -"
        return self._settings(user, names) | ({"ssl_context": self.ssl_context()} if self.ca_file else {})

    def aiokafka_config(self, user: str = ADMIN) -> dict[str, Any]:
        """Return the arguments for aiokafka: ``AIOKafkaProducer(**kafka.aiokafka_config())``."""
        return self.kafka_python_config(user)

    def java_properties(self, user: str = ADMIN) -> str:
        """Return the text of a properties file for Kafka's Java clients, and for its tools (``--command-config``)."""
        settings = self._settings(user, "bootstrap.servers security.protocol sasl.mechanism - - - - -")
        if password := self._password(user):
            module = PLAIN_MODULE if self._mechanism == "PLAIN" else SCRAM_MODULE
            settings["sasl.jaas.config"] = jaas_module(
                module, {"username": self._login_name(user), "password": password}
            )
        for store, path in (("truststore", self.ca_file), ("keystore", self._key_store)):
            if path:
                settings |= {f"ssl.{store}.type": "PEM", f"ssl.{store}.location": path}
        return "".join(f"{key}={escape(value)}\n" for key, value in settings.items())

    def env(self, user: str = ADMIN) -> dict[str, str]:
        """Return ``confluent_config`` as environment variables, such as ``KAFKA_BOOTSTRAP_SERVERS``."""
        return {f"KAFKA_{key.upper().replace('.', '_')}": value for key, value in self.confluent_config(user).items()}

    # ---- Life cycle

    def reset(self) -> None:
        """Abort all transactions, and delete all records and the groups that have no members.

        The topics stay with their settings, and their offsets continue, so that running clients go on.
        """
        super().reset()
        self._emptied = self._run(kafka_admin.delete_data)

    def _prepare(self) -> None:
        self._run(lambda client: kafka_admin.await_brokers(client, len(self.members)))
        if self._spec is not None and self._mechanism.startswith("SCRAM"):
            users = self._spec.security.users
            self._run(lambda client: kafka_admin.add_scram_users(client, self._mechanism, users))


class AsyncKafkaHelpers:
    """The helpers of ``KafkaService`` as coroutines, with the same arguments."""

    def __init__(self, kafka: KafkaService) -> None:
        self.create_topic = _on_thread(kafka.create_topic)
        self.produce = _on_thread(kafka.produce)
        self.records = _on_thread(kafka.records)
        self.wait_for_group = _on_thread(kafka.wait_for_group)
        self.partition = _on_thread(kafka.partition)
        self.log_end_offsets = _on_thread(kafka.log_end_offsets)
        self.leader_of = _on_thread(kafka.leader_of)
        self.coordinator_of = _on_thread(kafka.coordinator_of)
        self.move_coordinator = _on_thread(kafka.move_coordinator)
        self.rebalance = _on_thread(kafka.rebalance)
        self.reset = _on_thread(kafka.reset)


def _on_thread[**Arguments, Value](
    helper: Callable[Arguments, Value],
) -> Callable[Arguments, Coroutine[Any, Any, Value]]:
    @wraps(helper)
    async def call(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Value:
        return await asyncio.to_thread(helper, *args, **kwargs)

    return call


def _encoded(value: bytes | str | None) -> bytes | None:
    return value.encode() if isinstance(value, str) else value
