"""Requests leave no reference cycles behind.

Servers collect garbage only after 200,000 new objects (``runtime.loop``). Until then a cycle keeps all that it refers
to, such as the body of a request or a whole response.
"""

import asyncio
import contextlib
import gc
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import FunctionType, MethodType

import dns.message
import pytest
from tests.servers.unit.zookeeper.persistence.data_dir import Session, apply, create
from tests.support.consul_api import ConsulApi
from tests.support.registry import Member, run_members
from tests.support.virtual_consul import MEMBERS, VirtualConsul

from quorate.common.net.backlog import Backlog
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consul.dns.frontend import DnsFrontend
from quorate.servers.consul.dns.settings import DnsSettings
from quorate.servers.zookeeper.persistence.store import StoreSettings
from quorate.servers.zookeeper.tree.data_tree import DataTree

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def no_cycles() -> Iterator[None]:
    """Fail if the block leaves a Quorate function or method that only the garbage collector can free."""
    while gc.collect():
        pass
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
        gc.collect()
        functions = [found for found in gc.garbage if isinstance(found, FunctionType | MethodType)]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert not {one.__qualname__ for one in functions if str(one.__module__).startswith("quorate.")}


def test_writes_through_consuls_api() -> None:
    with VirtualConsul() as consul, no_cycles():
        for sid in MEMBERS:
            assert consul.request(sid, "PUT", "/v1/kv/key", "value").status == 200
            assert consul.request(sid, "PUT", f"/v1/session/renew/{consul.session(sid, TTL='10s')}").status == 200


def test_registrations() -> None:
    async def main(*members: Member) -> None:
        entry = {"Node": "outside", "Address": "10.0.0.9", "Service": {"Service": "db"}}
        with no_cycles():
            for member in map(ConsulApi, members):
                await member.request("10.0.0.5", "PUT", "catalog/register", entry)
                await member.request("10.0.0.5", "PUT", "catalog/deregister", {"Node": "outside"})

    run_members(main)


def test_incremental_response() -> None:
    async def main() -> None:
        backlog, done = Backlog(AsyncioEnvironment(asyncio.get_running_loop())), asyncio.Event()
        with no_cycles():
            backlog.run_steps(iter([None] * 3), done.set)
            await done.wait()

    asyncio.run(main())


def test_dns_query() -> None:
    async def main() -> None:
        env = AsyncioEnvironment(asyncio.get_running_loop())
        frontend = DnsFrontend(env, DnsSettings, lambda settings, lookup, done: done(None), lambda *query: None)
        query = dns.message.make_query("web.service.consul", "SRV").to_wire()
        responses: list[bytes | None] = []
        with no_cycles():
            frontend.handle(query, responses.append)
        assert len(responses) == 1

    asyncio.run(main())


def test_replaced_zookeeper_trees(tmp_path: Path) -> None:
    """The store keeps neither a tree whose snapshot it has cancelled, nor one that it has installed."""
    trees = [apply(DataTree(), [create(zxid) for zxid in range(1, last)]) for last in (30, 40, 50)]
    references = [sys.getrefcount(tree) for tree in trees]
    gc.disable()
    try:
        with Session(tmp_path, StoreSettings(preallocate=0, snapshot_turn=256)) as session:
            store = session.store
            session.recover()
            session.append(*map(create, range(1, 30)))
            session.do(partial(store.take_snapshot, trees[0]), partial(store.install, trees[1], 39, []))
            session.append(*map(create, range(40, 50)))
            session.do(partial(store.take_snapshot, trees[2]))
            session.settle()
            assert [sys.getrefcount(tree) for tree in trees] == references
    finally:
        gc.enable()
