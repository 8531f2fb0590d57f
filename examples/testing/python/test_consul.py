"""Checks that only one session can hold a Consul lock. It needs py-consul."""

from consul import Consul


def test_a_lock_has_one_holder(registry):
    client = Consul(**registry.py_consul_config())
    first, second = client.session.create(), client.session.create()
    assert client.kv.put("locks/report", "", acquire=first)
    assert not client.kv.put("locks/report", "", acquire=second)
