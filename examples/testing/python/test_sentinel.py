"""Kills the Redis master, and checks that the client writes to the new one. It needs redis-py."""

from redis import Sentinel


def test_a_write_follows_the_new_master(redis_sentinel):
    client = Sentinel(**redis_sentinel.redis_py_config()).master_for(redis_sentinel.master_name)
    old = redis_sentinel.master
    old.kill()
    assert redis_sentinel.master != old  # This waits for the failover.
    assert client.set("cart", "apples")
