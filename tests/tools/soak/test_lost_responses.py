"""What real clients do when a response is lost. The programs in lost_responses/ are ordinary tests.

Each row of docs/fix/libraries.md#clients-after-a-lost-response names one of them, and is measured again on the original
server.
"""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from tests.support import ensembles, kafka, redis
from tests.support.consul import why_no_consul
from tests.support.consul_agents import Consul
from tests.support.go import build_go_program
from tests.support.kafka_apps import APPS, require_apps
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT
from tests.support.upstream import start_proxies

from quorate.testing import RequestFaults
from quorate.testing.kafka import KafkaService
from quorate.testing.service_set import ServiceSet

pytestmark = pytest.mark.soak

PROGRAMS = Path(__file__).with_name("lost_responses")
PAGE = (ROOT / "docs" / "fix/libraries.md").read_text(encoding="utf-8")
SECTION = PAGE.partition("\n## Clients after a lost response\n")[2].partition("\n## ")[0]
ROWS = re.findall(
    r"^\| .* \| `(\w+) (\w+)(?: (\w+)=(\S+))?` \| (.*) \| \[(\w+)\]\(\S+\.(\w+)\) \|$", SECTION, re.MULTILINE
)


@cache
def go_tests() -> str:
    command = ["go", "test", "-c", "-vet=off", "-o", str(ROOT / "build" / "lost-responses")]
    return build_go_program("lost-responses", command, PROGRAMS / "goclients")


def command(language: str, test: str) -> list[str]:
    if language == "js":
        require_apps()
        return ["env", f"NODE_PATH={APPS / 'node_modules'}", "node", str(PROGRAMS / "kafkajs.js"), test]
    if language == "go":
        return [go_tests(), f"-test.run=^{test}$"]
    return [sys.executable, str(PROGRAMS / "python_clients.py"), test]


def start_original(service: str, folder: Path, stack: ExitStack) -> str:
    """Start a single server, and return its address."""
    if service == "zookeeper":
        return stack.enter_context(ensembles.Ensemble([ensembles.THEIRS], folder)).addresses
    if reason := {"kafka": kafka.why_no_apache(), "consul": why_no_consul(), "redis": redis.why_no("redis")}[service]:
        pytest.skip(reason)
    if service == "kafka":
        settings = {"offsets.topic.num.partitions": "1"}
        return stack.enter_context(kafka.Cluster(kafka.APACHE, folder, settings=settings)).bootstrap
    if service == "consul":
        return stack.enter_context(Consul(folder)).http
    server = redis.DataServer(folder / "redis")
    stack.callback(server.kill)
    server.start()
    return f"{server.host}:{server.port}"


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], ServiceSet]]:
    """Return a function that gives the proxy for a service's original, which it starts once."""

    @cache
    def start(service: str) -> ServiceSet:
        address = start_original(service, tmp_path_factory.mktemp(service), stack)
        supervisor = stack.enter_context(closing(start_proxies(f"{service}={address}")))
        return stack.enter_context(closing(supervisor.connect()))

    with ExitStack() as stack:
        yield start


def result(words: list[str], service_set: ServiceSet, resource: str) -> str:
    """Run a test, and return its result as the page states it."""
    (service,) = service_set.all()
    if isinstance(service, KafkaService):
        service.create_topic(resource, 1, 1)
    environment = {**os.environ, **service.env(), "RESOURCE": resource}
    ended = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    output = ended.stdout + ended.stderr
    if not ended.returncode:
        return "correct"
    if failed := re.search(r"(?:^AssertionError.*?|_test\.go:\d+): ([^(\n]*[^(\s])", output, re.MULTILINE):
        return f"**{failed[1]}**"
    raised = re.findall(r"^[\w.]*?(\w+Error): ", output, re.MULTILINE)
    return f"raises `{raised[-1]}`" if raised else output


def test_each_row_of_the_page_is_measured() -> None:
    assert len(ROWS) == len(re.findall(r"^\| (?!Client |--- )", SECTION, re.MULTILINE)) > 0


@pytest.mark.parametrize("row", ROWS, ids=[f"{row[-1]}-{row[-2]}-{row[1]}" for row in ROWS])
def test_the_page(proxy: Callable[[str], ServiceSet], row: tuple[str, ...]) -> None:
    service, operation, selector, pattern, published, test, language = row
    words, service_set, resource = command(language, test), proxy(service), f"row-{ROWS.index(row)}-"
    assert result(words, service_set, f"{resource}0") == "correct"
    selection: dict[str, Any] = {selector: pattern} if selector else {}
    with RequestFaults(service_set.control, service).drop_response(operation, **selection):
        assert result(words, service_set, f"{resource}1") == published
