"""The list of the private APIs that two-phase commit uses, and the error for a version that lacks one."""

import re
from contextlib import closing
from importlib.metadata import version
from types import SimpleNamespace
from typing import Any

import pytest
from packaging.version import Version
from tests.libraries.support.bank import Bank
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.processes import ROOT

from quorate.transactions import ConfigurationError
from quorate.transactions.drivers import private_apis
from quorate.transactions.drivers.aiomysql import AiomysqlSession
from quorate.transactions.drivers.asyncpg import AsyncpgSession
from quorate.transactions.drivers.psycopg import PsycopgSession
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


def test_a_coordinator_does_not_start_with_a_driver_that_lacks_a_name(
    bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(private_apis, "PYMYSQL", private_apis.PYMYSQL._replace(names=("_sock", "_renamed")))
        message = f"needs Connection._renamed, which PyMySQL {version('PyMySQL')} lacks; expected PyMySQL 1."
        coordinator = Coordinator(MemoryLog(), bank.participants(), sweep_every=None)
        with closing(coordinator), pytest.raises(ConfigurationError, match=message):
            coordinator.start()


@pytest.mark.parametrize(
    ("adapter", "library"), [(AiomysqlSession, "aiomysql"), (AsyncpgSession, "asyncpg"), (PsycopgSession, "psycopg")]
)
def test_an_adapter_refuses_a_connection_that_lacks_the_names(adapter: Any, library: str) -> None:
    with pytest.raises(ConfigurationError, match=f"which {library} {version(library)} lacks"):
        adapter(SimpleNamespace())


def test_every_private_attribute_is_listed() -> None:
    listed = {
        name for api in vars(private_apis).values() if isinstance(api, private_apis.PrivateApi) for name in api.names
    }
    source = "".join(path.read_text() for path in (ROOT / "src/quorate/transactions").rglob("*.py"))
    used = set(re.findall(r"(?<!self)(?<!super\(\))\.(_[a-z]\w*)", source))
    our_own = {"_calls", "_end", "_replace", "_txn"}
    assert used - our_own <= listed


@pytest.mark.parametrize("library", private_apis.TESTED)
def test_the_tested_versions_are_documented_and_include_the_pin(library: str) -> None:
    oldest, newest = private_apis.TESTED[library]
    assert Version(oldest).release <= Version(version(library)).release[:2] <= Version(newest).release
    tested = oldest if oldest == newest else f"{oldest} to {newest}"
    assert f"| {library} | {tested} |" in (ROOT / "docs/internals/dependencies.md").read_text()
