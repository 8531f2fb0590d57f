"""Reading the whole catalog decodes only the records that have changed, and does so in steps."""

from unittest.mock import Mock

import pytest

from quorate.registry.catalog import catalog_updater
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.catalog_updater import STEP_RECORDS, CatalogUpdater
from quorate.registry.catalog.records import Instance, instance_name, pack, unpack_instance
from quorate.registry.catalog.tree_cache import ChildData
from quorate.zookeeper.client.requests import Stat


def znode(id_: str, port: int, zxid: int, time_ms: int) -> ChildData:
    data = pack(Instance("web", id_, "node", "10.0.0.1", port))
    stat = Stat(1, zxid, 1, time_ms, 1, 0, 0, 0, len(data), 0, 1)
    return ChildData(f"services/web/{instance_name(id_, 'node')}", data, stat, zxid)


def test_only_changed_records_are_decoded_again(monkeypatch: pytest.MonkeyPatch) -> None:
    catalog = Catalog()
    updater = CatalogUpdater(catalog, Mock(alive={}), Mock())
    list(updater.found([znode(id_, 80, 5, 1000) for id_ in ("changed", "gone", "restored", "same")], whole=True))
    unpack = Mock(wraps=unpack_instance)
    monkeypatch.setattr(catalog_updater, "unpack_instance", unpack)
    found = [znode("changed", 81, 6, 1000), znode("restored", 82, 5, 2000), znode("same", 80, 5, 1000)]
    list(updater.found(found, whole=True))
    assert {one.id: one.port for one in catalog.instances("web")} == {"changed": 81, "restored": 82, "same": 80}
    assert unpack.call_count == 2


def test_a_visible_catalog_is_compared_in_steps_and_changes_in_one(monkeypatch: pytest.MonkeyPatch) -> None:
    catalog = Catalog()
    updater = CatalogUpdater(catalog, Mock(alive={}), Mock())
    unpack = Mock(wraps=unpack_instance)
    monkeypatch.setattr(catalog_updater, "unpack_instance", unpack)
    found = [znode(str(number), 80, 5, 1000) for number in range(2 * STEP_RECORDS + 1)]
    steps = [(unpack.call_count, len(catalog)) for _ in updater.found(found, whole=True)]
    assert steps == [(STEP_RECORDS, 0), (2 * STEP_RECORDS, 0)]
    assert len(catalog) == len(found)
