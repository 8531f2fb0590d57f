"""The seeded property test of a store: random statements, a restore, and a comparison of the server's dumps."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from quorate.explore.common.data import DataEntry
from quorate.explore.services.large_table import ROWS_MAX
from quorate.explore.services.store import Store
from quorate.explore.services.store_set import PlacedStore, StoreSet

SIZES = [10, 2 * ROWS_MAX + 20]
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 6))]
ROUNDS = 8


def check_restores(
    store: Store,
    statements: Sequence[str],
    execute: Callable[[str], object],
    dump: Callable[[], Counter[str]],
    seed: int,
) -> None:
    """Require that each saved state comes back, and that the store reads a difference just if the dump has one."""
    generator = random.Random(seed)

    async def run() -> None:
        stores = StoreSet()
        stores.servers.append(PlacedStore("server", store))
        await stores.take_baselines()
        await stores.keep_schemas()
        states = [(await stores.save(), dump(), await stores.read())]
        current = states[0]
        unused: list[str] = []
        for _ in range(ROUNDS):
            unused = unused or generator.sample(statements, len(statements))
            script = [each.format(a=generator.randint(1, 9), b=generator.randint(1, 9)) for each in unused[:3]]
            del unused[:3]
            for statement in script:
                execute(statement)
            dumped, data = dump(), await stores.read()
            assert (dumped == current[1]) == are_equal(data, current[2]), script
            if not await stores.has_new_objects():
                states.append((await stores.save(), dumped, data))
            current = generator.choice(states)
            await stores.drop_new_objects()
            await stores.restore(current[0], (), advances_sequences=False)
            restored = dump()
            assert restored == current[1], (script, restored - current[1], current[1] - restored)
            assert are_equal(await stores.read(), current[2]), script
        assert not stores.gaps

        # Another runner's snapshot may have other baselines, or none.
        await stores.restore({}, (), advances_sequences=False)
        await stores.restore(states[-1][0], (), advances_sequences=False)
        assert dump() == states[-1][1]
        assert are_equal(await stores.read(), states[-1][2])

    async def run_and_close() -> None:
        try:
            await run()
        finally:
            await store.close()

    asyncio.run(run_and_close())


def are_equal(one: Sequence[DataEntry], other: Sequence[DataEntry]) -> bool:
    members = [[entry for entry in data if entry.resource.endswith("list")] for data in (one, other)]
    return Counter(one) == Counter(other) and members[0] == members[1]
