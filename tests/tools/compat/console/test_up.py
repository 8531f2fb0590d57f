"""The console of ``quorate up`` and of ``quorate ui``, on a real cluster and in a real browser."""

import asyncio
import re
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import NamedTuple

import httpx
import psutil
import pytest
from tests.support.browser import CHROMIUM, Page
from tests.support.console import (
    DOCUMENT,
    HUGE,
    LONG_TOPIC,
    MARKUP,
    ORDERS,
    PAGES,
    Ui,
    console_of,
    fill,
    get,
    page_of,
    shown,
)
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.up import Up

from quorate.clients.kv.aio import Client
from quorate.clients.kv.records import put
from quorate.clients.registry.aio import Client as RegistryClient
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord
from quorate.console.query import url
from quorate.transactions.gtid import new

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

PHONE, DESKTOP = 360, 1280
IN_CI = (
    *("overview", "faults", "hostile-records", "hostile-group", "hostile-znode", "service", "master", "keys"),
    *("reset", "delete"),
)
"""The pages that CI also opens in the browser: each service's most hostile data, and two forms."""


class Running(NamedTuple):
    up: Up
    data_dir: Path
    endpoints: dict[str, list[str]]
    console: str
    """The console's URL, with its token."""
    processes: int
    """The number of the supervisor's children before the first request to the console."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    folder = tmp_path_factory.mktemp("console") / "data"
    services = "zookeeper=3,kv=1,consul=1,sentinel=1,kafka=1"
    options = ("--nodes", "1", "--services", services, "--faults", "--with-parent", "--console-port", "0")
    up = Up("--data-dir", str(folder), *options, lines=7)
    try:
        endpoints = up.services()
        console = console_of(up)
        fill(endpoints)
        yield Running(up, folder, endpoints, console, len(up.members()))
    finally:
        up.end()


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page("about:blank", tmp_path_factory.mktemp("profile"), DESKTOP) as page:
        yield page


def consoles(cluster: Running) -> list[psutil.Process]:
    return [child for child in cluster.up.members() if child.status() != "zombie" and "ui" in child.cmdline()]


def test_the_console_starts_on_demand(cluster: Running) -> None:
    assert cluster.processes == 9, "only eight members and the proxy of Redis run until a browser connects"
    shown(page_of(cluster.console, PAGES["keys"]))
    (first,) = consoles(cluster)
    first.terminate()
    wait_until(lambda: not first.is_running(), TIMEOUT_S, "the end of the console")
    assert not consoles(cluster)
    shown(page_of(cluster.console, PAGES["keys"]))


@pytest.mark.soak
def test_an_idle_console_exits(cluster: Running) -> None:
    shown(page_of(cluster.console, PAGES["overview"]))
    (console,) = consoles(cluster)
    wait_until(lambda: not console.is_running(), 120, "the end of the idle console")


@pytest.mark.parametrize("name", PAGES)
def test_every_view_is_small_and_escapes_markup(cluster: Running, name: str) -> None:
    text = shown(page_of(cluster.console, PAGES[name]), 404 if name == "missing" else 200)
    assert len(text) < 200_000
    assert "<i class=x>" not in text, "stored markup must be escaped"


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in IN_CI else pytest.mark.soak) for name in PAGES]
)
def test_every_view_escapes_its_data_and_fits_the_screen(cluster: Running, page: Page, name: str) -> None:
    shown(page_of(cluster.console, PAGES[name]), 404 if name == "missing" else 200)
    page.open(page_of(cluster.console, PAGES[name]))
    page.run("for (const one of document.querySelectorAll('details')) one.open = true")
    assert page.run("document.querySelector('i')") is None, "stored markup must be escaped"
    assert "\u202e" not in page.run("document.body.innerText"), "stored text must not reverse the page"
    for width in (PHONE, DESKTOP):
        page.resize(width)
        page.until("document.documentElement.scrollWidth <= innerWidth")
    assert not page.errors


@pytest.mark.parametrize("name", PAGES)
def test_every_view_in_chinese(cluster: Running, name: str) -> None:
    text = shown(page_of(cluster.console, PAGES[name]), 404 if name == "missing" else 200, {"Accept-Language": "zh-CN"})
    assert re.search("[一-龥]", text.partition("<main")[2].partition("</main>")[0])
    assert not re.search(r"\{[a-z]+\}", text), "a field was not filled in"
    assert "<i class=x>" not in text, "stored markup must be escaped"


def test_the_language_switch_lasts_over_pages(cluster: Running, tmp_path: Path) -> None:
    with Page(page_of(cluster.console, PAGES["topics"]), tmp_path, PHONE) as page:
        page.follow("#language")
        assert page.run("document.title") == "主题 · Quorate"
        page.follow("aside a[href='/ui/faults']")
        assert page.run("byId('live').click(), [root.lang, byId('live').innerText]") == ["zh-CN", "已暂停"]
        assert page.run("root.scrollWidth <= innerWidth")
        page.follow("#language")
        assert page.run("document.title") == "Faults · Quorate"
        assert not page.errors


def test_every_service_shows_role_epoch_and_lag(cluster: Running, page: Page) -> None:
    page.open(cluster.console)
    rows = "[...document.querySelectorAll('#members tbody tr')]"
    page.until(rf"{rows}.filter(row => /^\w+\/\d \S+\t[a-z]+\t\d[^\t]*\t0\t/.test(row.innerText)).length == 8")
    assert page.run("byId('members').innerText").lower().count("role\tepoch\tlag (") == 6
    page.until("byId('tile-consul').innerText.includes('1 critical')")
    page.until("document.querySelectorAll('.plot canvas').length == 2")


def test_a_phone_shows_instance_ids_and_ports_in_full(cluster: Running, page: Page) -> None:
    async def define() -> None:
        async with RegistryClient(cluster.endpoints["consul"], timeout=TIMEOUT_S) as registry:
            await registry.define("payment-service-of-the-shop", port=48080, address="10.0.0.4")

    asyncio.run(define())
    page.resize(PHONE)
    try:
        for name, text in (("eureka", "shop-48080"), ("masters", cluster.endpoints["redis"][0])):
            page.open(page_of(cluster.console, PAGES[name]))
            page.until(f"byId('view').innerText.includes({text!r})")
            clipped = "one => one.scrollWidth > one.clientWidth || one.scrollHeight > one.clientHeight"
            assert not page.run(f"all('.scroll, .clamp').some({clipped})"), name
    finally:
        page.resize(DESKTOP)


def orders(html: str) -> list[int]:
    return [int(number) for number in re.findall(r"customer-(\d+)", html)]


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ({"offset": 0}, range(ORDERS)),
        ({"offset": 30, "partition": 1}, range(91, ORDERS, 3)),
        ({"time": "2026-01-01T00:00:10"}, range(10, ORDERS)),
        ({}, range(ORDERS - 1, ORDERS - 51, -1)),
    ],
)
def test_paging_from_a_position_shows_each_record_once(
    cluster: Running, start: dict[str, object], expected: range
) -> None:
    found: list[int] = []
    following: list[str] = [url("kafka/topic", name="orders", **start)]
    while following:
        html = shown(page_of(cluster.console, following[0].replace("&amp;", "&")))
        found += orders(html)
        following = re.findall(r'rel="next" href="([^"]+)"', html)
    assert found == list(expected)


def test_the_tail_follows_and_keeps_an_open_record(cluster: Running, page: Page) -> None:
    async def produce(value: bytes, count: int = 1) -> None:
        async with KafkaClient(cluster.endpoints["kafka"][0], timeout=60) as kafka:
            if not any(topic.name == "tail" for topic in await kafka.topics()):
                await kafka.create_topic("tail", 1)
            await kafka.produce("tail", [NewRecord(value)] * count)

    asyncio.run(produce(b'{"id":12345678901234567890123}'))
    page.open(page_of(cluster.console, url("kafka/topic", name="tail")))
    page.until("byId('record-0-0') && (byId('record-0-0').open = true)")
    page.run("byId('seek').offset.value = 7")
    asyncio.run(produce(b"second"))
    page.until("document.querySelector('.record')?.innerText.includes('second')")
    assert page.run("byId('record-0-0').querySelector('pre').innerText") == '{\n  "id": 12345678901234567890123\n}'
    assert page.run("byId('seek').offset.value") == "7"
    asyncio.run(produce(b"flood", 60))
    page.until("byId('live').innerText == 'Paused' && byId('record-0-0').open")


def test_views_show_the_stored_data(cluster: Running, page: Page) -> None:
    for target, *texts in (
        (PAGES["groups"], "billing", "orders\t0\t60"),
        (PAGES["partitions"], "ISR 1\t0\t40"),
        (PAGES["znode"], '"db-1"', "world\tanyone\tcdrwa"),
        (url("zookeeper", path="/shop/queue", page=2), "job-059", "51 to 60 of 60"),
        (PAGES["key"], "Version 3", "00 01 02", "first"),
        (url("kv/keys", prefix="shop/stock/", start="shop/stock/050"), "shop/stock/059"),
        (url("kv/key", key="binary/\udcff\0"), "behind a binary key"),
        (PAGES["consul-key"], '"db-2"', "stock/"),
        (PAGES["eureka"], "SEARCH\tUP", "10.0.0.3:9200", "WEB\tDOWN"),
        (PAGES["master"], cluster.endpoints["redis"][0]),
        (url("kafka/topic", name="orders", time="noon"), "Invalid request", "time is 'noon'"),
    ):
        page.open(page_of(cluster.console, target))
        page.until(f"{texts!r}.every(text => byId('view').innerText.replaceAll('\\n', '').includes(text))")


def test_values_are_downloaded_whole_and_never_as_a_page(cluster: Running) -> None:
    for offset, value in enumerate((DOCUMENT, HUGE)):
        target = page_of(cluster.console, url("kafka/record", name=LONG_TOPIC, partition=0, offset=offset, download=1))
        assert shown(target) == value.decode()
    assert get(target).headers["Content-Disposition"].startswith("attachment")


def test_a_prepared_transaction_is_shown(cluster: Running, page: Page, tmp_path: Path) -> None:
    gtid, address = new("shop", time.time(), 600, 1), cluster.endpoints["kv"][0]

    async def branch(prepare: bool) -> None:
        async with Client(address, timeout=60) as store:
            id = f"{gtid.text}/stock"
            if prepare:
                await store.coordinator.prepare(id, gtid.deadline, [], [put("zz/reserved", b"1")])
            else:
                await store.coordinator.finish(id, False, gtid.deadline)

    (tmp_path / "txn.toml").write_text(
        f'[transactions]\nspace = "shop"\ndecisions = "{address}"\n'
        f'[[participants]]\nname = "stock"\nkind = "kv"\naddresses = "{address}"\n'
    )
    asyncio.run(branch(True))
    try:
        assert gtid.text in shown(page_of(cluster.console, PAGES["transactions"]))
        with Ui("--kv", address, "--txn", str(tmp_path / "txn.toml")) as ui:
            page.open(ui.printed)
            page.follow("nav a[href$=transactions]")
            page.until(f"/{gtid.text}\\s+undecided, in its time\\s+stock/.test(byId('view').innerText)")
    finally:
        asyncio.run(branch(False))


def test_other_sites_can_neither_read_nor_inject_faults(cluster: Running) -> None:
    assert get(cluster.console, {"Host": "rebound.example"}).status == 403
    for header in ({"Origin": "http://other.example"}, {"Sec-Fetch-Site": "same-site"}):
        assert get(page_of(cluster.console, PAGES["faults"]), header, b"fault=kill&member=kv/1").status == 403
    assert get(page_of(cluster.console, PAGES["faults"]), body=b"fault=shutdown").status == 400
    policy = get(cluster.console).headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy


def test_a_server_on_another_port_gets_nothing_that_opens_the_console(cluster: Running, page: Page) -> None:
    received: list[dict[str, str]] = []

    class Neighbour(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            received.append(dict(self.headers))
            self.send_error(404)

    with (
        Ui("--data-dir", str(cluster.data_dir), "--write", "--faults") as ui,
        ThreadingHTTPServer(("127.0.0.1", 0), Neighbour) as server,
    ):
        page.open(ui.url)
        assert "requires a token" in page.run("document.body.innerText")
        page.open(ui.printed)
        # A link, a GET form, a refresh, a POST form and a new address all work, and the address shows no token.
        page.follow("nav a[href$='kv/keys']")
        page.run("document.querySelector('[type=search]').value = 'shop/conf'")
        page.run("document.querySelector('[role=search]').append(document.createElement('button'))")
        page.follow("[role=search] button")
        assert page.run("location.search") == "?prefix=shop%2Fconf"
        page.run("byId('view').append(Object.assign(document.createElement('hr'), {id: 'stale'}))")
        page.until("!byId('stale') && byId('offline').hidden")
        page.open(ui.printed + "0")
        page.open_redirecting(ui.url + url("faults", service="consul"))
        page.run("byId('new-rule').elements.operation.value = 'PUT'")
        page.follow("[value=add_rule]")
        page.follow("[value=remove_rules]")
        assert page.run("location.search") == "?service=consul"

        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        link = f"{{id: 'away', href: 'http://127.0.0.1:{server.server_port}/ui/'}}"
        page.run(f"document.body.append(Object.assign(document.createElement('a'), {link}))")
        page.follow("#away")
        server.shutdown()
        assert page.run("[document.cookie, localStorage.length, document.referrer]") == ["", 0, ""]
        assert ui.printed.partition("?token=")[2] not in str(received)
        assert "Cookie" not in received[0]
        forged = received[0] | {"Host": ui.url.removeprefix("http://"), "Sec-Fetch-Site": "same-origin"}
        for target in ("", PAGES["key"], PAGES["key"] + "&download=1", url("faults/rules"), url("static/../kv/keys")):
            assert get(ui.url + target, forged).status == 403
        assert get(ui.url + PAGES["faults"], forged, b"fault=heal").status == 403
    assert not page.errors


def test_the_timeline_shows_the_election_after_a_fault(cluster: Running, page: Page) -> None:
    page.open(page_of(cluster.console, url("faults", service="zookeeper")))
    row = "[...document.querySelectorAll('tr:has(form)')].find(row => row.innerText.includes('leader'))"
    leader = page.until(f"{row}?.cells[0].innerText")
    form = f"form[aria-label='{leader}']"
    for fault, remedy in (
        ("kill", f"{form} [value=start]"),
        ("pause", f"{form} [value=resume]"),
        ("cut", "#heal button"),
    ):
        page.follow(f"{form} [value={fault}]")
        if fault == "kill":
            page.until(r"/\tdown\s+\+\d+\.\d+ s/.test(byId('events').innerText)")
            # One lane ends with the killed member's outage, and another with the new leader.
            page.until("['.bad', '.accent'].every(tone => document.querySelector(`.lanes svg > ${tone}:last-of-type`))")
            assert page.run("document.querySelectorAll('#timeline line').length") == 1
            assert "config" in shown(page_of(cluster.console, PAGES["znode"])), "the other members serve"
            wait_until(lambda: "1 member down" in shown(cluster.console), TIMEOUT_S, "the overview reports the member")
        if fault == "pause":
            # A paused member must not block a network fault.
            assert get(page_of(cluster.console, PAGES["faults"]), body=b"fault=heal").status == 303
        page.follow(remedy)
    page.until("byId('view').querySelector('table').innerText.match(/leader|follower/g)?.length == 3")
    assert not page.errors


def test_rules_from_the_form_and_from_http(cluster: Running, page: Page) -> None:
    api, key = page_of(cluster.console, url("faults/rules")), f"http://{cluster.endpoints['consul'][0]}/v1/kv/faulty"
    page.open(page_of(cluster.console, url("faults", service="consul")))
    fields = {"action": "error", "operation": "GET", "key": "faulty", "error": "503"}
    page.run(f"Object.entries({fields}).forEach(([name, value]) => byId('new-rule').elements[name].value = value)")
    page.follow("[value=add_rule]")
    with httpx.Client(timeout=TIMEOUT_S) as http:
        assert http.get(key).status_code == 503
        page.until(r"/error 503 GET key=faulty times=1\s+1\s+ended/.test(byId('rules').innerText)")
        page.follow("[value=remove_rules]")
        assert http.get(api).json() == []
        rule = {"service": "consul", **fields}
        assert http.post(api, json=rule, headers={"Origin": "http://other.example"}).status_code == 403
        for invalid in ([rule], {**rule, "do": "shutdown"}, {**rule, "error": 200}):
            assert http.post(api, json=invalid).status_code == 400
        assert http.delete(f"{api}&id={http.post(api, json=rule).json()['id']}").status_code == 409
        assert http.post(api, json=rule).status_code == 201
        assert http.get(key).status_code == 503
        assert [removed["fired"] for removed in http.delete(api).json()] == [1]
    assert not page.errors


@pytest.mark.slow
def test_a_wrong_rule_stays_in_its_form_with_the_reason(cluster: Running, page: Page) -> None:
    page.open(page_of(cluster.console, url("faults", service="consul")))
    fields = {"action": "error", "operation": "GET", "key": MARKUP, "error": "200", "after_commit": "true"}
    page.run(f"Object.entries({fields}).forEach(([name, value]) => byId('new-rule').elements[name].value = value)")
    page.follow("[value=add_rule]")
    page.run("byId('view').append(Object.assign(document.createElement('hr'), {id: 'stale'}))")
    page.until("!byId('stale')")
    assert re.search("(?s)The rule was not added.*200", page.run("byId('new-rule').innerText"))
    assert page.run("byId('new-rule').querySelector('.notice').getBoundingClientRect().bottom <= innerHeight")
    assert page.run("Object.fromEntries(new FormData(byId('new-rule')))").items() >= fields.items()
    assert not page.errors


def test_ui_is_read_only_and_survives_a_service_that_is_down(cluster: Running) -> None:
    down = [f"--{name}=127.0.0.1:1" for name in ("kafka", "sentinel", "consul", "kv")]
    with Ui("--zookeeper", ",".join(cluster.endpoints["zookeeper"]) + "/shop", *down) as ui:
        wait_until(lambda: shown(ui.url).count(">unavailable<") == 4, TIMEOUT_S, "four tiles report a failure")
        assert "queue" in shown(ui.url + url("zookeeper"))
        assert "127.0.0.1:1" in shown(ui.url + PAGES["topics"], 502)
    with Ui("--data-dir", str(cluster.data_dir)) as ui:
        assert "Read-only" in shown(ui.url)
        assert get(ui.url + PAGES["faults"]).status == 404
        assert get(ui.url + PAGES["faults"], body=b"fault=kill&member=kv/1").status == 405
        assert get(ui.url + url("faults/rules"), body=b"{}").status == 405
