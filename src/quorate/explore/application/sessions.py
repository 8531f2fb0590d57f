"""The sessions of a process in ZooKeeper and Consul, and its memberships of Kafka groups."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.kafka import KafkaClient
from quorate.faults.policy import Exchange
from quorate.faults.protocols.zookeeper import ZooKeeperAdapter
from quorate.faults.request import Request
from quorate.testing import kafka_admin


class ClientSessions:
    """The sessions of one process, learned from its requests."""

    def __init__(self) -> None:
        self.zookeeper: set[tuple[int, bytes]] = set()
        """The id and the password of each session."""
        self.consul: set[str] = set()
        self._members: dict[str, set[str]] = {}
        self._topics: dict[str, set[str]] = {}

    def __bool__(self) -> bool:
        return bool(self.zookeeper or self.consul or self._members)

    def note(self, exchange: Exchange) -> None:
        """Remember the sessions that an executed request has used, or forget those that it has ended."""
        request, adapter = exchange.request, exchange.sender.adapter
        if isinstance(adapter, ZooKeeperAdapter) and adapter.session:
            if request.operation == "closeSession":
                self.zookeeper.discard(adapter.session)
            else:
                self.zookeeper.add(adapter.session)
        elif exchange.service == "consul" and request.ends_sessions:
            self.consul.difference_update(request.sessions)
        elif exchange.service == "consul":
            self.consul.update(request.sessions)
        elif exchange.service == "kafka":
            self._note_groups(request)

    def _note_groups(self, request: Request) -> None:
        for session in request.sessions:
            group, _, member = session.partition("\0")
            self._members.setdefault(group, set()).add(member)
        if request.operation == "OffsetFetch":
            for group in request.names.get("group", ()):
                self._topics.setdefault(group, set()).update(request.names.get("topic", ()))

    async def leave_groups(self, client: KafkaClient) -> None:
        """Remove the process from its groups, as the session timeout would after 45 s."""
        while self._members:
            group, members = self._members.popitem()
            with suppress(NotFoundError):
                await kafka_admin.remove_members(client, group, members)

    async def skip_earlier_runs(self, client: KafkaClient, starts: Mapping[str, Mapping[int, int]]) -> None:
        """Advance the offsets of the process's empty consumer groups to where this run started.

        Kafka clients commit on a timer, so a killed consumer would receive the records of earlier runs again. These
        records could hide a lost record, or look like duplicates.
        """
        for name, topics in list(self._topics.items()):
            with suppress(NotFoundError):
                if (await client.group(name)).members:
                    continue
            selection = {topic: list(starts[topic]) for topic in topics if topic in starts}
            if not selection:
                continue
            resets = []
            for reset in await client.reset_offsets(name, "latest", selection=selection, dry_run=True):
                start = starts[reset.topic][reset.partition]
                if reset.previous_offset is None or reset.previous_offset < start:
                    resets.append(replace(reset, new_offset=start))
            if resets:
                await client.apply_reset(name, resets)
