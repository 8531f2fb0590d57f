"""Finds the actions that read through a cache, and the keys of that cache.

Cache libraries store versions, locks and lists of dependent keys, and these differ legitimately after a race. So the
search compares what the next reader gets instead. It knows no library, and recognizes a cache by its effect.

An action reads through a cache if its repetition gets the same response with fewer queries, and omits only writes to
Redis. Unless the action is a GET, the repetition must read all of those keys. If the repetition writes nothing, the
search sends the action again after each run, and compares its response with the one after a serial run. With recorded
traffic, it does so only after the races in which that request takes part.
"""

from collections.abc import Sequence
from os.path import commonprefix

from quorate.explore.application.workload import Workload, effects_of
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.judge.noise import Noise, key_family
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner


async def learn(runner: Runner, oracle: Oracle, alone: Recording) -> bool:
    """Tell the oracle's noise about the cache that an action fills. Return whether it does nothing else.

    It fills one if its repetition gets the same response with fewer queries, and omits no write but those of
    the cache. The cache consists of the keys that the repetition does not write, so it includes no counter and no
    shopping cart.
    """
    workload, noise = alone.workload, oracle.noise
    writes_keys = any(step.point.service == "redis" for step in workload.effects)
    if not writes_keys or not _query_count(workload) or not all(step.in_request for step in workload.steps):
        return False
    (action,) = workload.schedule
    miss, hit = await runner.record((action, action))
    omitted = effects_of(miss.workload.steps) - effects_of(hit.workload.steps)
    if _query_count(hit.workload) >= _query_count(miss.workload) or any(point.service != "redis" for point in omitted):
        return False
    first, again = hit.observation.actions
    if first.is_safe and first.status == again.status:  # A field such as "cached" may tell a hit from a miss.
        for response in filter(None, (first.response, again.response)):
            noise.learn(("a miss and a hit", action), [response])
    if _response(noise, miss) != _response(noise, hit):
        return False
    filled = _changed_keys(noise, runner.seed, miss.observation.data)
    changed_again = set(map(key_family, _changed_keys(noise, miss.observation.data, hit.observation.data)))
    written_again = tuple(name for step in hit.workload.steps if step.footprint.writes for name in step.point.names)
    cache = {name for name in set(map(key_family, filled)) - changed_again if not name.lower().endswith(written_again)}
    read_again = tuple(name for step in hit.workload.steps for name in step.point.names)
    # A request with an idempotency key also omits its real work, whose keys the repetition does not read. Only a safe
    # method promises that it has no such work (RFC 9110, section 9.2.1).
    if not first.is_safe and not all(name.lower().endswith(read_again) for name in cache):
        return False
    if cache:
        noise.caches |= cache
        noise.guessed_caches |= set() if first.is_safe else cache
        has_random_names = filled != _changed_keys(noise, runner.seed, alone.observation.data)
        if has_random_names and (prefix := commonprefix(list(filled))):  # noqa: RUF071
            noise.cache_prefixes.add(prefix)
    # An action that also writes other data is not repeated after a run, because it could repair the damage.
    return bool(cache) and not hit.workload.effects


def _query_count(workload: Workload) -> int:
    return sum(step.point.service != "redis" and not step.is_effect for step in workload.steps)


def _response(noise: Noise, recording: Recording) -> DataEntry | None:
    response = recording.observation.actions[-1].response
    return noise.mask(response) if response else None


def _changed_keys(noise: Noise, before: Sequence[DataEntry], after: Sequence[DataEntry]) -> set[str]:
    old = set(before)
    new = [noise.normalize(entry) for entry in after if entry.kind is EntryKind.KEY and entry not in old]
    return {entry.resource for entry in new if entry}
