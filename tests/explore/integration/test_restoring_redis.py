"""After random commands and a restore, a Redis server has the same keys as before, whether it has few or many."""

from collections import Counter
from contextlib import closing, suppress

import pytest
import redis
from tests.explore.support.restores import SEEDS, SIZES, check_restores
from tests.support.clusters import running_cluster

from quorate.explore.services.redis.store import RedisStore

pytestmark = pytest.mark.slow

SEED = [
    *("SET session a EX 9000", "HSET hash a 1 b 2", "RPUSH list a b c", "SADD set a b", "ZADD scores 1.1 ann 2 bob"),
    *("PFADD visitors ann", "XADD events * n 0", "XGROUP CREATE events workers 0"),
]
COMMANDS = [
    "SET key:{a} {b}",
    "DEL key:{a} hash",
    "EXPIRE key:{a} 9000",
    "PERSIST session",
    "RENAME key:{a} key:{b}0000",
    "MOVE key:{a} 5",
    "HSET hash {a} {b}",
    "LMOVE list list LEFT RIGHT",
    "LPUSH list {a}",
    "SADD set {a}x",
    "ZINCRBY scores 0.{b} ann",
    "PFADD visitors {a}",
    "XADD events * n {a}",
    "SORT set ALPHA STORE key:{a}",
    "EVAL redis.call('INCR','unnamed:{a}') 0",
    "SWAPDB 0 {a}",
    "FLUSHDB",
]
DUMP = """
    local found = {}
    for database = 0, 9 do
        redis.call('SELECT', database)
        for _, key in ipairs(redis.call('KEYS', '*')) do
            local kind, value = redis.call('TYPE', key).ok, redis.call('DUMP', key)
            if kind == 'set' then value = redis.call('SMEMBERS', key); table.sort(value) end
            if kind == 'hash' then value = redis.call('HGETALL', key); table.sort(value) end
            found[#found + 1] = {database, key, redis.call('TTL', key) > 0, value}
        end
    end
    return found
"""
"""Dumps each key. The dump of a set or a hash depends on the order of its additions, so these are sorted instead."""


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("seed", SEEDS)
def test_random_commands_are_undone(size: int, seed: int) -> None:
    def execute(command: str) -> None:
        with suppress(redis.ResponseError):
            client.execute_command(*command.split())  # type: ignore[no-untyped-call]

    def dump() -> Counter[str]:
        return Counter(map(str, client.eval(DUMP, 0)))

    with running_cluster(redis=1) as cluster:
        address = cluster.redis.addresses[0]
        with closing(redis.Redis.from_url(f"redis://{address}")) as client:
            client.mset({f"key:{number}": b"\xff%d" % number for number in range(size)})
            for command in SEED:
                execute(command)
            check_restores(RedisStore(address), COMMANDS, execute, dump, seed)
