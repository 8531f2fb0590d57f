"""The console's search and its forms, on a real cluster and in a real browser. Each test checks what was stored."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

import httpx
import pytest
from confluent_kafka import Consumer, Producer
from tests.support.browser import CHROMIUM, Page
from tests.support.commands import Commands
from tests.support.console import FIRST_MS, Ui, console_of, get, page_of, shown, submit
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.up import Up

from quorate.clients.kv.records import put
from quorate.clients.kv.sync import Client
from quorate.cluster.inspection.consul import ConsulInspector
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord, SearchResult
from quorate.cluster.inspection.kafka.consumer import Consumer as TopicReader
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.common.time_units import SECOND
from quorate.console.forms import editor
from quorate.console.query import Query, url
from quorate.console.sources import Sources
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

_T = TypeVar("_T")

EDITORS = ("kv", "consul", "zookeeper")
FORMS = [f"{service}/{action}" for service in EDITORS for action in ("create", "edit", "delete")]
FORMS += [f"kafka/{action}" for action in ("produce", "create", "extend", "setting", "reset")]


class Session:
    """A cluster, and a browser that shows its console."""

    def __init__(self, page: Page, console: str, endpoints: dict[str, list[str]], data_dir: Path) -> None:
        self.page = page
        self.console = console
        self.at = {name: addresses[0] for name, addresses in endpoints.items()}
        self.data_dir = data_dir

    def open(self, path: str, /, **parameters: object) -> None:
        self.page.open(page_of(self.console, url(path, **parameters)))

    def send(self, form: str = "form", button: str = "button", /, **inputs: object) -> None:
        """Fill in a form, and click one of its buttons."""
        self.page.until(f"byId('{form}') !== null")
        for name, value in inputs.items():
            field = "checked" if isinstance(value, bool) else "value"
            self.page.run(f"byId('{form}').elements['{name}'].{field} = {json.dumps(value)}")
        self.page.follow(f"#{form} {button}")

    def sees(self, *texts: str) -> None:
        self.page.until(f"{json.dumps(texts)}.every(text => document.body.innerText.includes(text))")

    def kafka(self, call: Callable[[KafkaClient], Awaitable[_T]]) -> _T:
        async def run() -> _T:
            async with KafkaClient(self.at["kafka"], timeout=60) as client:
                return await call(client)

        return asyncio.run(run())

    def lose_response(self, service: str, operation: str, **selectors: str) -> None:
        rule = {"service": service, "action": "drop_response", "operation": operation, **selectors}
        assert get(page_of(self.console, url("faults/rules")), body=json.dumps(rule).encode()).status == 201

    def check_that_it_was_lost(self) -> None:
        assert httpx.delete(page_of(self.console, url("faults/rules")), timeout=TIMEOUT_S).status_code == 200

    def _consul_url(self, key: str) -> str:
        return f"http://{self.at['consul']}/v1/kv/{quote(key)}"

    def read(self, service: str, name: str) -> bytes | None:
        async def znode() -> bytes | None:
            async with ZooKeeperClient(self.at["zookeeper"], timeout=60) as client:
                return (await client.get(name)).data if await client.stat(name) else None

        if service == "zookeeper":
            return asyncio.run(znode())
        if service == "consul":
            response = httpx.get(self._consul_url(name), params={"raw": ""}, timeout=TIMEOUT_S)
            return None if response.status_code == 404 else response.content
        with Client(self.at["kv"], timeout=TIMEOUT_S) as store:
            item = store.get(name)
            return None if item is None else item.value

    def replace(self, service: str, name: str, value: bytes | None) -> None:
        """Delete a key, and create it again with ``value``, so that its version number starts again."""

        async def znode() -> None:
            async with ZooKeeperClient(self.at["zookeeper"], timeout=60) as client:
                if await client.stat(name):
                    await client.delete(name)
                if value is not None:
                    await client.create(name, value, parents=True)

        if service == "zookeeper":
            asyncio.run(znode())
            return
        if service == "consul":
            httpx.delete(self._consul_url(name), timeout=TIMEOUT_S).raise_for_status()
            if value is not None:
                httpx.put(self._consul_url(name), content=value, timeout=TIMEOUT_S).raise_for_status()
            return
        with Client(self.at["kv"], timeout=TIMEOUT_S) as store:
            store.delete(name)
            if value is not None:
                store.put(name, value)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    folder = tmp_path_factory.mktemp("forms")
    options = (
        "--nodes",
        "1",
        "--services",
        "zookeeper,kv,consul,kafka",
        "--faults",
        "--with-parent",
        "--console-port",
        "0",
    )
    up = Up("--data-dir", str(folder / "data"), *options, lines=5)
    try:
        endpoints = up.services()
        with Page("about:blank", folder / "profile", 1280) as page:
            yield Session(page, console_of(up), endpoints, folder / "data")
    finally:
        up.end()


@pytest.fixture
def user(running: Session) -> Iterator[Session]:
    yield running
    assert not running.page.errors


def transactional(user: Session, id: str) -> Producer:
    """Return a producer that has begun a transaction."""
    producer = Producer(
        {"bootstrap.servers": user.at["kafka"], "transactional.id": id, "transaction.timeout.ms": 600_000}
    )
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    return producer


def test_a_search_continues_until_it_has_read_every_partition(user: Session) -> None:
    total, needles = 110_000, [5, 60_001, 109_998]
    user.kafka(lambda kafka: kafka.create_topic("haystack", 3, config={"retention.ms": "-1"}))
    producer = Producer(
        {"bootstrap.servers": user.at["kafka"], "enable.idempotence": True, "queue.buffering.max.messages": total}
    )
    for id in range(total):
        # The last needle is late: it has an early timestamp, but follows records with later ones.
        at = FIRST_MS + (0 if id == needles[-1] else id)
        producer.produce("haystack", "a Needle" if id in needles else "hay", f"k{id}", partition=id % 3, timestamp=at)
    assert producer.flush(TIMEOUT_S) == 0

    def is_complete() -> bool:
        """After a stall, the partitions may have no leader for a moment."""
        user.sees("Searched")
        if missing := "Some records are missing" in user.page.run("byId('view').innerText"):
            user.page.open(user.page.run("withToken(location.href)"))
        return not missing

    def search(**inputs: object) -> tuple[list[int], int]:
        user.open("kafka/topic", name="haystack")
        user.send("seek", **inputs)
        found, pages = [], 1
        while True:
            wait_until(is_complete, TIMEOUT_S, "a search of all partitions")
            found += user.page.run("[...document.querySelectorAll('summary > :nth-child(4)')].map(e => e.innerText)")
            if not user.page.run("byId('continue') !== null"):
                return sorted(int(key[1:]) for key in found), pages
            user.sees("remain")
            user.page.follow("#continue")
            pages += 1

    found, pages = search(value="NEEDLE")
    assert found == needles
    assert pages > 1
    user.sees("Searched 110,000 records, to the end")
    assert search(key="k1099", time="2026-01-01T00:01:49")[0] == [
        id for id in range(109_900, total) if id != needles[-1]
    ]
    assert search(partition=0, offset=36_000, until="2026-01-01T00:00:01")[0] == [needles[-1]]


def step(user: Session, topic: str, partitions: int, offsets: dict[int, int]) -> SearchResult:
    return user.kafka(
        lambda kafka: kafka.search(
            topic, bool, partitions=range(partitions), offsets=offsets, timestamp=None, limit=50, max_bytes=1 << 30
        )
    )


def test_a_search_can_pause_amid_aborted_records(user: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    user.kafka(lambda kafka: kafka.create_topic("aborted", 1))
    producer = transactional(user, "aborted")
    for _ in range(4):
        producer.produce("aborted", bytes(600_000))
    assert producer.flush(TIMEOUT_S) == 0
    user.kafka(lambda kafka: kafka.produce("aborted", [NewRecord(b"needle")]))
    producer.abort_transaction(TIMEOUT_S)
    wait_until(lambda: bool(user.kafka(lambda kafka: kafka.read("aborted"))), TIMEOUT_S, "the end of the transaction")
    monkeypatch.setattr("quorate.cluster.inspection.kafka.search._TIME_MAX", -1 * SECOND)
    steps = [step(user, "aborted", 1, {})]
    while steps[-1].remaining and len(steps) < 10:
        steps.append(step(user, "aborted", 1, steps[-1].positions))
    assert not steps[0].records
    assert not steps[-1].remaining
    assert [record.value for one in steps for record in one.records] == [b"needle"]


def test_one_fetch_has_large_batches_of_several_partitions(user: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    user.kafka(lambda kafka: kafka.create_topic("wide", 36))
    user.kafka(lambda kafka: kafka.produce("wide", [NewRecord(bytes(500_000), partition=id) for id in range(36)]))
    rounds: list[object] = []
    fetch = TopicReader._fetch

    def counted(reader: TopicReader, cursors: Any) -> Awaitable[None]:
        rounds.append(cursors)
        return fetch(reader, cursors)

    monkeypatch.setattr(TopicReader, "_fetch", counted)
    assert step(user, "wide", 36, {}).records
    assert len(rounds) < 18


def test_records_behind_an_open_transaction_are_not_reported_as_missing(user: Session) -> None:
    user.kafka(lambda kafka: kafka.create_topic("pending", 1))
    producer = transactional(user, "pending")
    producer.produce("pending", "undecided")
    assert producer.flush(TIMEOUT_S) == 0
    user.open("kafka/produce", name="pending")
    user.send(value="needle")
    user.sees("Partition 0, offset 1", "needle", "An open transaction holds this record back")
    assert "holds back the last 2 " in shown(page_of(user.console, url("kafka/topic", name="pending")))
    search = page_of(user.console, url("kafka/topic", name="pending", value="needle"))
    assert "cannot read the last 2 " in shown(search)
    producer.abort_transaction(TIMEOUT_S)
    wait_until(lambda: "open transaction" not in shown(search), TIMEOUT_S, "the end of the transaction")
    assert "1 match." in shown(search)
    shown(page_of(user.console, url("kafka/record", name="pending", partition=0, offset=0)), 404)


def test_create_and_configure_a_topic(user: Session) -> None:
    def own_settings() -> dict[str, str | None]:
        return {one.name: one.value for one in user.kafka(lambda kafka: kafka.topic_settings("made")) if one.overridden}

    user.open("kafka/topics")
    user.page.follow("a.primary")
    user.send(topic="made", partitions=2, settings="cleanup.policy=compact\nretention.mss=1")
    user.sees("The topic was not created", "retention.mss")
    user.send(settings="cleanup.policy = compact")
    user.sees("made", "There are no committed records yet")
    user.page.follow(".tabs a[href*=settings]")
    user.page.follow("[aria-label='Edit retention.ms']")
    user.send(value="soon")
    user.sees("The setting was not changed")
    user.send(value="86400000")
    wait_until(
        lambda: own_settings() == {"cleanup.policy": "compact", "retention.ms": "86400000"}, TIMEOUT_S, "the change"
    )
    user.open("kafka/setting", name="made", setting="cleanup.policy")
    user.send("form", "[name=restore]")
    wait_until(lambda: own_settings() == {"retention.ms": "86400000"}, TIMEOUT_S, "the default")
    user.page.follow(".tabs a[href*=partitions]")
    user.page.follow("a[href*=extend]")
    user.send(partitions=5)
    wait_until(lambda: len(user.kafka(lambda kafka: kafka.topic("made")).partitions) == 5, TIMEOUT_S, "the partitions")
    assert "already exists" in submit(page_of(user.console, url("kafka/create")), topic="made").text


def test_each_record_is_produced_once(user: Session) -> None:
    user.kafka(lambda kafka: kafka.create_topic("typed", 2))
    user.open("kafka/topic", name="typed")
    user.page.follow("a.primary")
    user.send(key="zoë", value="\n1 + 1\n", partition=1, headers="no value")
    user.sees("The record was not produced", "line 1 of the headers")
    user.page.run("byId('form').headers.value = 'a=1=2\\na='")
    user.lose_response("kafka", "Produce", topic="typed")
    # These are the requests of a double click. The third follows them.
    body = "String(new URLSearchParams(new FormData(byId('form')))).replaceAll('%0A', '%0D%0A')"
    post = f"fetch(withToken(byId('form').action), {{method: 'POST', body: {body}}})"
    user.page.run(f"Promise.all([{post}, {post}])")
    user.send()
    user.sees("The record was produced", "Partition 1, offset 0")
    user.check_that_it_was_lost()
    assert "done" not in user.page.run("location.href")
    user.page.follow("a[href*=produce]")
    user.send(tombstone=True, partition=1)
    user.sees("a tombstone requires a key")
    user.send(key="00 ff", key_format="hex")
    assert [(one.partition, one.key, one.value, one.headers) for one in user.kafka(lambda k: k.read("typed"))] == [
        (1, "zoë".encode(), b"\n1 + 1\n", [("a", b"1=2"), ("a", b"")]),
        (1, b"\0\xff", None, []),
    ]


def test_a_reset_commits_its_preview_unless_the_group_has_moved_or_is_active(user: Session) -> None:
    def committed() -> list[int | None]:
        return [one.committed for one in user.kafka(lambda kafka: kafka.group("audit")).offsets]

    def commit(partition: int, offset: int) -> None:
        user.kafka(lambda kafka: kafka.reset_offsets("audit", "offset", offset, selection={"events": [partition]}))

    def fill() -> None:
        user.kafka(lambda kafka: kafka.produce("events", [NewRecord(b"", partition=id % 2) for id in range(20)]))

    user.kafka(lambda kafka: kafka.create_topic("events", 2))
    fill()
    settings = {"bootstrap.servers": user.at["kafka"], "group.id": "audit", "enable.auto.commit": False}
    with closing(Consumer(settings)) as consumer:
        commit(0, 4)
        user.open("kafka/group", name="audit")
        user.page.follow("a[href*=reset]")
        user.send("choice", target="latest")
        user.sees("skips 6", "first commit")
        assert committed() == [4, None]
        fill()
        user.send("plan")
        assert committed() == [10, 10]
        user.open("kafka/reset", name="audit")
        user.send("choice", topic="events", partition=1, target="shift", shift=-3)
        user.sees("repeats 3")
        commit(1, 15)
        user.send("plan")
        user.sees("has changed since the preview")
        user.send("choice")
        consumer.subscribe(["events"])
        wait_until(lambda: consumer.poll(0.1) is not None, TIMEOUT_S, "the consumer joins")
        user.send("plan")
        user.sees("The offsets were not reset", "it has members")
        user.send("choice")
        user.sees("The offsets cannot be reset", "it has members")
        assert committed() == [10, 15]


def test_a_preview_that_is_out_of_date_cannot_be_committed(user: Session) -> None:
    for name in ("kept", "replaced"):
        user.kafka(partial(KafkaClient.create_topic, name=name, partitions=1))
    user.kafka(lambda kafka: kafka.reset_offsets("stale", "earliest", selection={"kept": ()}))
    user.kafka(lambda kafka: kafka.produce("replaced", [NewRecord(b"")] * 5))
    user.open("kafka/reset", name="stale", topic="replaced", target="latest")
    user.sees("first commit")
    user.kafka(lambda kafka: kafka.delete_topic("replaced"))
    user.kafka(lambda kafka: kafka.create_topic("replaced", 1))
    user.send("plan")
    user.sees("The offsets were not reset", "no longer has offset 5")
    user.send("choice")
    user.sees("first commit")
    user.page.run(
        "byId('choice').offset.value = -1;"
        "byId('choice').elements.target.dispatchEvent(new Event('input', {bubbles: true}))"
    )
    assert user.page.run("byId('plan') === null && byId('choice').checkValidity()")


@pytest.mark.parametrize(
    "service", [pytest.param(name, marks=pytest.mark.soak if name == "kv" else ()) for name in EDITORS]
)
def test_create_edit_and_delete_check_the_version(user: Session, service: str) -> None:
    name = f"{'/' * (service == 'zookeeper')}{service}-app/a b?#%2F"
    user.open(f"{service}/create")
    user.send(name=name, value="first")
    assert user.read(service, name) == b"first"
    assert submit(page_of(user.console, url(f"{service}/create")), name=name, value="again").status == 409
    user.page.follow("a[href*='/edit']")
    user.page.until("byId('form') && !byId('view').dataset.url")
    user.replace(service, name, b"theirs")
    user.send(value="\nmine\u200b")
    user.sees("was changed after you opened it", "theirs")
    assert user.read(service, name) == b"theirs"
    user.replace(service, name, None)
    user.send()
    user.sees("was deleted after you opened it", "Create it again")
    assert user.read(service, name) is None
    user.send()
    assert user.read(service, name) == "\nmine\u200b".encode()
    user.page.follow("a[href*='/delete']")
    user.sees("mine")
    user.replace(service, name, b"newer")
    user.send()
    user.sees("Nothing was deleted", "newer")
    assert user.read(service, name) == b"newer"
    user.send()
    user.sees("Deleted")
    assert user.read(service, name) is None


def test_another_value_with_the_same_revision_is_a_conflict(user: Session) -> None:
    """Two keys of one commit stand for one key in two clusters that were filled by the same script."""
    with Client(user.at["kv"], timeout=TIMEOUT_S) as store:
        store.commit([], [put("twin/1", b"seen"), put("twin/2", b"never seen")])
    user.open("kv/edit", name="twin/1")
    user.page.until(f"byId('form') && (byId('form').action = '{url('kv/edit', name='twin/2')}')")
    user.send(value="mine")
    assert user.read("kv", "twin/2") == b"never seen"
    user.sees("was changed after you opened it")


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(b"\n\nleading and trailing \n", marks=pytest.mark.soak),
        b"\r\nwindows\r\n",
        pytest.param(b"mixed\r\nends\n\r", marks=pytest.mark.soak),
        bytes(range(256)),
        "\ufeff</textarea>&amp;\u202e\x85\u2028 😀".encode(),
        pytest.param(b"longer than a view shows\n" * 4000, marks=pytest.mark.soak),
    ],
    ids=["lf", "crlf", "mixed", "binary", "markup", "long"],
)
def test_an_edit_keeps_every_other_byte(user: Session, value: bytes) -> None:
    name = "odd\r\n\udcff"
    user.replace("kv", name, value)
    user.open("kv/edit", name=name)
    user.page.until("byId('form') && (byId('value').value += byId('form').value_format.value == 'hex' ? '21' : '!')")
    user.send()
    assert user.read("kv", name) == value + b"!"


def test_choosing_another_format_warns_that_it_changes_the_value(user: Session) -> None:
    user.replace("kv", "binary", b"\0")
    user.open("kv/edit", name="binary")
    user.sees("Input format")
    assert "was not converted" not in user.page.run("document.body.innerText")
    user.page.run("byId('form').value_format.value = 'text'")
    user.sees("was not converted")


@pytest.mark.slow
def test_the_language_switch_keeps_the_text_and_the_version_that_was_seen(user: Session) -> None:
    user.replace("kv", "translated", b"seen")
    user.open("kv/edit", name="translated")
    user.page.run("byId('value').value = 'typed'")
    user.replace("kv", "translated", b"not seen")
    for title in ("保存", "Save"):
        user.page.follow("#language")
        assert user.page.run("[byId('value').value, byId('form').querySelector('button').innerText]") == [
            "typed",
            title,
        ]
    user.send()
    user.sees("Overwrite the current value")
    assert user.read("kv", "translated") == b"not seen"


@pytest.mark.slow
def test_a_save_after_a_restart_keeps_the_text_and_names_the_reason(user: Session) -> None:
    page, start = user.page, partial(Ui, "--kv", user.at["kv"], "--write", port=free_ports(1)[0])
    save = "byId('form').querySelector('button').click()"
    user.replace("kv", "restarted", b"old")
    with start() as ui:
        page.open(page_of(ui.printed, url("kv/edit", name="restarted")))
    page.run(f"byId('value').value = 'typed'; {save}")
    user.sees("The console does not respond")
    with start() as ui:
        page.run(save)
        user.sees("The token is no longer valid")
        assert page.run("byId('offline').hidden")
        with page.another_tab(ui.printed):
            page.until(f"{ui.printed!r}.endsWith(localStorage.token)")
        user.send()
        assert user.read("kv", "restarted") == b"typed"
    with start():
        user.sees("The token is no longer valid")


def test_an_edit_keeps_the_lease_the_flags_and_the_lock(user: Session) -> None:
    with httpx.Client(base_url=f"http://{user.at['consul']}/v1", timeout=TIMEOUT_S) as consul:
        session = consul.put("/session/create", json={"Checks": []}).json()["ID"]
        assert consul.put("/kv/locked", params={"acquire": session, "flags": 2**64 - 1}).json()
        assert submit(page_of(user.console, url("consul/edit", name="locked")), value="edited").status == 303
        (entry,) = consul.get("/kv/locked").json()
        assert (entry["Session"], entry["Flags"]) == (session, 2**64 - 1)
    with Client(user.at["kv"], timeout=TIMEOUT_S) as store, store.lease(600) as lease:
        store.put("leased", b"", lease=lease)
        assert submit(page_of(user.console, url("kv/edit", name="leased")), value="edited").status == 303
        item = store.get("leased")
        assert item is not None
        assert (item.value, item.lease) == (b"edited", lease.id)


def test_a_lost_response_is_reported_as_neither_a_failure_nor_a_conflict(user: Session) -> None:
    user.replace("zookeeper", "/lost", b"old")
    user.open("zookeeper/edit", name="/lost")
    user.lose_response("zookeeper", "setData", path="/lost")
    user.send(value="new")
    user.sees("The outcome is unknown")
    user.send()
    user.sees("This value is stored already", "new")
    user.open("consul/create")
    user.lose_response("consul", "PUT", key="lost")
    user.send(name="lost", value="new")
    user.sees("This value is stored already", "new")
    user.check_that_it_was_lost()


def test_a_change_of_controller_does_not_hide_that_a_topic_existed(user: Session) -> None:
    user.kafka(lambda kafka: kafka.create_topic("twice", 1))
    rule = {"service": "kafka", "action": "error", "operation": "CreateTopics", "error": "NOT_CONTROLLER"}
    assert get(page_of(user.console, url("faults/rules")), body=json.dumps(rule).encode()).status == 201
    response = submit(page_of(user.console, url("kafka/create")), topic="twice", partitions=5)
    user.check_that_it_was_lost()
    assert "already exists" in response.text


def test_a_repeated_write_that_was_overwritten_is_not_denied(user: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    send = ConsulInspector.put

    async def repeated(consul: ConsulInspector, key: str, value: bytes, index: int, flags: int) -> bool:
        """The first response is lost, and an application writes before the transport's retry."""
        await send(consul, key, value, index, flags)
        user.replace("consul", key, b"theirs")
        return await send(consul, key, value, index, flags)

    async def create() -> Any:
        with closing(AsyncioEnvironment(asyncio.get_running_loop())) as env:
            sources = Sources(
                env, {}, writers=Sources(env, {}, consul=ConsulInspector(user.at["consul"], timeout=TIMEOUT_S))
            )
            fields = Query("", {"name": "contended", "value": "mine", "value_format": "text"}.items())
            return await editor.FORMS["consul/create"].submit(sources, Query("", ()), fields)

    monkeypatch.setattr(ConsulInspector, "put", repeated)
    assert "may have been made" in asyncio.run(create())["notice"].text


def test_saving_a_znode_without_data_keeps_it_null(user: Session) -> None:
    shell = partial(Commands().output, "tool", "zookeeper-shell", user.at["zookeeper"])
    assert Commands().run("tool", "zookeeper-shell", user.at["zookeeper"], "create", "/null")[0] == 0
    assert submit(page_of(user.console, url("zookeeper/edit", name="/null")), value="").status == 303
    assert shell("get", "/null").split()[-1] == b"null"


def test_only_the_consoles_own_forms_may_write(user: Session) -> None:
    form, body = url("kv/create"), b"once=1&name=forged&value=&value_format=text"
    for header in ({"Origin": "http://other.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "same-site"}):
        assert get(page_of(user.console, form), header, body).status == 403
    assert (
        get(page_of(user.console, form), {"Host": "rebound.example", "Origin": "http://rebound.example"}, body).status
        == 403
    )
    assert get(page_of(user.console, f"{form}?{body.decode()}")).status == 200
    assert get(page_of(user.console, form), body=body.replace(b"forged", b"%ff")).status == 400
    assert get(page_of(user.console, form), body=body.replace(b"name=forged", b"name.hex=ff")).status == 400
    assert get(page_of(user.console, form), {"Content-Length": str(9 << 20)}, body).status == 413
    with Ui("--data-dir", str(user.data_dir)) as ui:
        assert "kv/create" not in shown(ui.url + url("kv/keys"))
        for path in FORMS:
            assert get(ui.url + url(path, name="forged"), body=body).status == 403
    with Ui("--data-dir", str(user.data_dir), "--write") as ui:
        assert get(ui.url + form, body=body).status == 403
        assert user.read("kv", "forged") is None
        user.page.open(ui.printed)
        user.page.open_redirecting(ui.url + form)
        user.send(name="forged", value="with the token")
        assert user.read("kv", "forged") == b"with the token"
        user.page.open("about:blank")
