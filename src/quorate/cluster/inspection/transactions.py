"""Lists the transactions that are in doubt. It changes nothing: it neither sweeps nor resolves."""

from collections.abc import Sequence
from dataclasses import dataclass

from quorate.clients.kv.aio import Client
from quorate.clients.kv.records import PreparedIntent
from quorate.transactions.admin.survey import Survey, survey
from quorate.transactions.config import Config
from quorate.transactions.sync import Coordinator


@dataclass(frozen=True, slots=True)
class StoreBranch:
    """A branch that is prepared in the key-value store.

    Attributes:
        deadline: The transaction's deadline, in seconds since the Unix epoch.
    """

    transaction: str
    participant: str
    deadline: float


async def store_branches(client: Client) -> Sequence[StoreBranch]:
    """Return the prepared branches, earliest deadline first. Raises KvError."""
    return sorted(map(_branch, await client.coordinator.held()), key=lambda branch: branch.deadline)


def _branch(intent: PreparedIntent) -> StoreBranch:
    transaction, _, participant = intent.id.partition("/")
    return StoreBranch(transaction, participant, intent.deadline)


def survey_of(config: Config) -> Survey:
    """Query the decision log and all participants of a configuration. This blocks, as the databases' drivers do."""
    with Coordinator(**config.options({"sweep_every": None})) as coordinator:
        engine = coordinator.engine
        found: Survey = coordinator.executor.run(survey(engine.participants, engine.log, engine.space))
        return found
