"""Every advertised version of every API gets the same responses from Quorate as from Apache Kafka 4.4.0.

The cases are in ``api_versions``. Each runs on three differently configured Quorate clusters: on one of them in CI,
and on the others in ``make soak``.
"""

import ast
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from tests.servers.compat.kafka.api_versions import admin, cluster, groups, records, security, transactions  # noqa: F401
from tests.servers.compat.kafka.api_versions.session import (
    BROKER,
    CASES,
    CONTROLLER,
    SETTINGS,
    Case,
    Ports,
    Session,
    configure,
    prepare,
)
from tests.servers.compat.kafka.cases.harness import differences
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache
from tests.support.recordings import Original, Recording

from quorate.servers.kafka.protocol import Api

COMBINED, SEPARATE, NO_AUTHORIZER = "combined nodes", "a separate controller", "no authorizer"


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Ports]]:
    configured = {
        COMBINED: configure(OURS, tmp_path_factory.mktemp("combined")),
        SEPARATE: configure(OURS, tmp_path_factory.mktemp("separate"), controllers=1),
        NO_AUTHORIZER: configure(OURS, tmp_path_factory.mktemp("open"), authorizer=False),
    }
    with ExitStack() as stack:
        for nodes, _ in configured.values():
            stack.callback(nodes.close)
            nodes.start()
        for nodes, ports in configured.values():
            nodes.serving()
            prepare(ports)
        yield {name: ports for name, (_, ports) in configured.items()}


@pytest.fixture(scope="module")
def apache(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Ports]]:
    @contextmanager
    def running() -> Iterator[Ports]:
        if reason := why_no_apache():
            pytest.skip(reason)
        nodes, ports = configure(APACHE, tmp_path_factory.mktemp("apache"))
        with nodes:
            prepare(ports)
            yield ports

    with Original(recording, running) as original:
        yield original


def run(case: Case, name: str, ports: Ports) -> list[Any]:
    with Session(ports, case) as session:
        try:
            case.run(session)
        except Exception as error:
            error.add_note(f"The cluster was: {name}")
            raise
        assert (case.api, case.version) in session.sent
        return session.normalized() if case.compared else []


def compare(case: Case, ours: dict[str, Ports], apache: Original[Ports]) -> None:
    """Run a case on these clusters. The recording has one line per response, to keep it small."""
    lines = apache.responses(lambda ports: list(map(repr, run(case, APACHE, ports)))) if case.compared else []
    for name, ports in ours.items():
        assert differences(run(case, name, ports), list(map(ast.literal_eval, lines))) == [], (case.name, name)


def cluster_names(case: Case) -> list[str]:
    """Return the clusters of a case, beginning with that for CI. It changes from one case to the next."""
    names = [COMBINED, SEPARATE] if case.api in security.ACL_APIS else [COMBINED, SEPARATE, NO_AUTHORIZER]
    first = CASES.index(case) % len(names)
    return names[first:] + names[:first]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_responses_match(clusters: dict[str, Ports], apache: Original[Ports], case: Case) -> None:
    name = cluster_names(case)[0]
    compare(case, {name: clusters[name]}, apache)


@pytest.mark.soak
def test_responses_match_on_the_other_clusters(clusters: dict[str, Ports], apache: Original[Ports]) -> None:
    for case in CASES:
        compare(case, {name: clusters[name] for name in cluster_names(case)[1:]}, apache)


def advertised(ports: Ports, listener: str) -> set[tuple[str, int]]:
    port = ports.brokers[1] if listener == BROKER else ports.controller
    with Session(ports) as session:
        rows = session.call(Api.API_VERSIONS, 0, port)["api_keys"]
    return {
        (Api(row["api_key"]).name, each) for row in rows for each in range(row["min_version"], row["max_version"] + 1)
    }


@pytest.mark.parametrize("listener", [BROKER, CONTROLLER])
def test_every_advertised_version_has_a_case(
    clusters: dict[str, Ports], apache: Original[Ports], listener: str
) -> None:
    theirs = apache.responses(lambda ports: sorted(advertised(ports, listener)))
    for name, ports in clusters.items():
        ours = advertised(ports, listener)
        assert ours == {(case.api.name, case.version) for case in CASES if case.listener == listener}, name
        assert ours <= set(theirs), name


def test_controller_listener_serves_every_version_before_login(apache: Original[Ports], tmp_path: Path) -> None:
    """Until a client has logged in, a controller listener with SASL advertises only the APIs for that."""
    settings = {
        "listener.security.protocol.map": "CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "listener.name.controller.plain.sasl.jaas.config": SETTINGS[
            "listener.name.sasl.plain.sasl.jaas.config"
        ].replace(";", ' username="alice" password="secret";'),
    }
    logins = [case for case in CASES if case.api in (Api.SASL_HANDSHAKE, Api.SASL_AUTHENTICATE)]
    with Cluster(OURS, tmp_path, 1, settings) as nodes:
        node = nodes.node(1)
        ports = Ports({1: node.port}, 1, node.controller_port, node.controller_port)
        offered = {(api, version) for api, version in advertised(ports, CONTROLLER) if api != "API_VERSIONS"}
        assert offered == {(case.api.name, case.version) for case in logins}
        for case in logins:
            compare(case, {OURS: ports}, apache)
