"""Short forms for the runs that the verdict of ``quorate explore`` compares."""

from collections.abc import Sequence
from uuid import UUID

from quorate.explore.common.data import ActionResult, DataEntry, EntryKind, Observation
from quorate.explore.judge.comparison import Checker
from quorate.explore.judge.noise import Noise, Writes
from quorate.explore.judge.tolerances import Tolerance

A, B, C, D = (str(UUID(int=number)) for number in range(4))


def row(table: str, **fields: object) -> DataEntry:
    return DataEntry(EntryKind.ROW, table, {name: str(value) for name, value in fields.items()}, ("id",))


def key(name: str, ttl: float | None = None, **fields: object) -> DataEntry:
    return DataEntry(EntryKind.KEY, name, {field: str(value) for field, value in fields.items()}, ttl=ttl)


def run(actions: str, *data: DataEntry) -> Observation:
    """Return a run without responses. An action that ends with ``!`` has failed."""
    return Observation([ActionResult(name.rstrip("!"), not name.endswith("!")) for name in actions.split()], data)


def trained(
    seed: Sequence[DataEntry],
    runs: Sequence[Observation],
    *,
    ignore: Sequence[str] = (),
    bookkeeping: Sequence[str] = (),
    restart: tuple[Sequence[DataEntry], Sequence[DataEntry]] | None = None,
    is_race: bool = False,
) -> Checker:
    """Return a checker that has learned from fault-free runs, and from the data before and after a ``restart``."""
    noise = Noise(ignore, bookkeeping)
    noise.learn_seed(seed)
    for actions, data, *_ in runs:
        responses = [action.response for action in actions if action.response]
        noise.learn(tuple(action.name for action in actions), [*data, *responses])
    if restart:
        noise.learn_restart(*restart, [Writes(seed, serial.data) for serial in runs])
    return Checker(noise, seed, [Observation((), seed), *runs], is_race=is_race)


def signature(checker: Checker, observation: Observation) -> str | None:
    difference = checker.compare(observation).difference
    return difference.signature if difference else None


def excuses(checker: Checker, observation: Observation) -> list[Tolerance] | None:
    """Return the tolerances that a run needs, or None if it is wrong."""
    comparison = checker.compare(observation)
    return None if comparison.difference else [excuse.tolerance for excuse in comparison.excuses]
