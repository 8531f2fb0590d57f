"""Keeps the Kafka groups of a restarted process as they would be in a long-running system."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from quorate.faults.request import Request
from quorate.inspection.errors import NotFoundError
from quorate.inspection.kafka import KafkaClient
from quorate.testing import kafka_admin


class Groups:
    """The groups of one process, as its requests show them."""

    def __init__(self) -> None:
        self._members: dict[str, set[str]] = {}
        self._topics: dict[str, set[str]] = {}

    def note(self, request: Request) -> None:
        for session in request.sessions:
            group, _, member = session.partition("\0")
            self._members.setdefault(group, set()).add(member)
        if request.operation == "OffsetFetch":
            for group in request.names.get("group", ()):
                self._topics.setdefault(group, set()).update(request.names.get("topic", ()))

    async def leave(self, client: KafkaClient) -> None:
        """Remove the members of a dead process, for which its successor would otherwise wait 45 s."""
        while self._members:
            group, members = self._members.popitem()
            with suppress(NotFoundError):
                await kafka_admin.remove_members(client, group, members)

    async def skip_earlier_runs(self, client: KafkaClient, starts: Mapping[str, Mapping[int, int]]) -> None:
        """Commit the offsets at which this run started, where an empty group is behind them.

        A client commits on a timer. After a kill, it would get the records of earlier runs again, and these could both
        hide a lost record and feign a doubled one.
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
