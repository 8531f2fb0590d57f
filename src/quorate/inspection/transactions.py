"""Lists the transactions that are in doubt. It changes nothing: it neither sweeps nor resolves."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from quorate.kv.client.aio import Client
from quorate.kv.client.records import PreparedIntent
from quorate.transactions.admin.survey import Survey, survey
from quorate.transactions.config import Config
from quorate.transactions.sync import Coordinator


@dataclass(frozen=True, slots=True)
class StoreBranch:
    """A branch that is prepared in one shard of the key-value store.

    Attributes:
        deadline: The transaction's deadline, in seconds since the Unix epoch.
        decision: The key of its decision, or "" if the decision log is elsewhere.
    """

    transaction: str
    participant: str
    shard: int
    deadline: float
    decision: str


async def store_branches(client: Client) -> Sequence[StoreBranch]:
    """Return the prepared branches in all shards, earliest deadline first. Raises KvError."""
    shards = await asyncio.gather(*[client.coordinator.held(group) for group in await client.coordinator.groups()])
    return sorted((_branch(intent) for shard in shards for intent in shard), key=lambda branch: branch.deadline)


def _branch(intent: PreparedIntent) -> StoreBranch:
    transaction, _, participant = intent.id.partition("/")
    return StoreBranch(transaction, participant, intent.group, intent.deadline, intent.decision)


def survey_of(config: Config) -> Survey:
    """Query the decision log and all participants of a configuration. This blocks, as the databases' drivers do.

    Raises:
        ConfigError: The decision log's file is missing.
    """
    config.check_log()
    with Coordinator(**config.options({"sweep_every": None})) as coordinator:
        engine = coordinator.engine
        found: Survey = coordinator.executor.run(survey(engine.participants, engine.log, engine.space))
        return found
