"""The catalog's lookups, indexes and notifications."""

from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.hosts import implied_node
from quorate.servers.registry.state.records import Instance, Node
from quorate.servers.registry.state.rows import MEMBERS, Table

HOST = "addr-10-0-0-5"
WEB, DB = Instance("web", "w", HOST, tags=("b",), created=2), Instance("db", "w", "other", created=2)
NODE = Node(HOST, address="10.9.9.9", created=2)
NO_SERVICE_INDEX = 99


def observed() -> tuple[Catalog, list[tuple[object, ...]]]:
    """Return an empty catalog, and the list of the arguments that its listeners have received."""
    catalog, events = Catalog(lambda table: NO_SERVICE_INDEX), list[tuple[object, ...]]()

    def listener(*arguments: object) -> None:
        events.append(arguments)

    catalog.listeners.append(listener)
    catalog.node_listeners.append(listener)
    catalog.member_listeners.append(listener)
    catalog.document_listeners.append(listener)
    return catalog, events


def test_a_node_without_a_record_exists_while_it_has_instances() -> None:
    (catalog, events), implied = observed(), implied_node(HOST)
    catalog.set(WEB.key, WEB, 2)
    assert (catalog.nodes(), catalog.record(NODE.key)) == ({HOST: implied}, None)
    catalog.set(NODE.key, NODE, 3)
    assert catalog.node_of(WEB) == NODE
    catalog.set(NODE.key, None, 4)
    catalog.set(WEB.key, None, 5)
    assert events == [
        (HOST, None, implied),
        (WEB.key, None, WEB),
        (HOST, implied, NODE),
        (HOST, NODE, implied),
        (WEB.key, WEB, None),
        (HOST, implied, None),
    ]
    assert (catalog.nodes(), catalog.services(), catalog.with_id("w"), len(catalog)) == ({}, {}, (), 0)
    assert catalog.node_of(WEB) == implied


def test_a_node_with_a_record_outlasts_its_instances() -> None:
    catalog, _ = observed()
    catalog.set(NODE.key, NODE, 2)
    catalog.set(WEB.key, WEB, 3)
    catalog.set(WEB.key, None, 4)
    assert (catalog.record(NODE.key), catalog.instances("web")) == (NODE, ())


def test_a_services_instances_are_sorted_and_follow_each_change() -> None:
    (catalog, _), first = observed(), WEB._replace(id="a", tags=("c", "a"))
    catalog.set(WEB.key, WEB, 2)
    assert catalog.instances("web") is catalog.instances("web")
    catalog.set(first.key, first, 3)
    catalog.set(DB.key, DB, 4)
    assert catalog.instances("web") == (first, WEB)
    catalog.set(WEB.key, None, 5)
    assert (catalog.instances("web"), catalog.with_id("w"), catalog.on_node(HOST)) == ((first,), (DB,), (first,))


def test_a_services_index_counts_its_instances_and_their_nodes_and_never_falls() -> None:
    catalog, _ = observed()
    catalog.set(WEB.key, WEB, 2)
    catalog.set(DB.key, DB, 3)
    catalog.set(NODE.key, NODE, 4)
    catalog.reached(1, "web")
    assert [catalog.index_of(name) for name in ("web", "db", "other")] == [4, 3, NO_SERVICE_INDEX]
    changes = catalog.changes
    catalog.set_document(MEMBERS.name, "member", {"Address": "a:1"}, 5)
    catalog.set_document("other", "key", {}, 6)
    assert (catalog.index, catalog.changes > changes) == (5, True)


def test_an_update_that_changes_nothing_is_not_announced() -> None:
    catalog, events = observed()
    for index in (2, 3):
        events.clear()
        catalog.set(WEB.key, WEB, index)
        catalog.set(NODE.key, NODE, index)
        catalog.set(DB.key, None, index)
        catalog.set_document(MEMBERS.name, "member", {"Address": "a:1"}, index)
        catalog.set_document("other", "missing", None, index)
    assert (events, catalog.index) == ([], 2)


def test_a_member_is_alive_while_its_document_has_an_address() -> None:
    catalog, events = observed()
    for document, alive in (
        ({"Address": "a:1"}, True),
        ({"Address": ""}, False),
        ({"Address": "a:1"}, True),
        (None, False),
    ):
        catalog.set_document(MEMBERS.name, "a", document, 2)
        assert catalog.members == ({"a": "a:1"} if alive else {})
    assert (events, catalog.documents(MEMBERS)) == ([("a",), (MEMBERS.name, "a")] * 4, {})
    catalog.set_document("other", "b", {"Address": "b:1"}, 3)
    assert (catalog.members, list(catalog.documents(Table("other")))) == ({}, ["b"])
