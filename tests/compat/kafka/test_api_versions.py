"""Every advertised version of every API gets the same responses from Quorate as from Apache Kafka 4.4.0.

The cases are in ``api_versions``. Each runs once on Apache Kafka, and on three differently configured Quorate clusters.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from tests.compat.kafka.api_versions import admin, cluster, groups, records, security, transactions  # noqa: F401
from tests.compat.kafka.api_versions.session import (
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
from tests.compat.kafka.cases.harness import differences
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache

from quorate.kafka.protocol import Api

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

COMBINED, SEPARATE, NO_AUTHORIZER = "combined nodes", "a separate controller", "no authorizer"


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Ports]]:
    configured = {
        APACHE: configure(APACHE, tmp_path_factory.mktemp("apache")),
        COMBINED: configure(OURS, tmp_path_factory.mktemp("combined")),
        SEPARATE: configure(OURS, tmp_path_factory.mktemp("separate"), controllers=1),
        NO_AUTHORIZER: configure(OURS, tmp_path_factory.mktemp("open"), authorizer=False),
    }
    with ExitStack() as stack:
        for nodes, ports in configured.values():
            stack.enter_context(nodes)
            prepare(ports)
        yield {name: ports for name, (_, ports) in configured.items()}


def run(case: Case, name: str, ports: Ports) -> list[Any]:
    with Session(ports, case) as session:
        try:
            case.run(session)
        except Exception as error:
            error.add_note(f"The cluster was: {name}")
            raise
        assert (case.api, case.version) in session.sent
        return session.normalized() if case.compared else []


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_responses_match(clusters: dict[str, Ports], case: Case) -> None:
    theirs = run(case, APACHE, clusters[APACHE]) if case.compared else []
    for name in (COMBINED, SEPARATE) if case.api in security.ACL_APIS else (COMBINED, SEPARATE, NO_AUTHORIZER):
        assert differences(run(case, name, clusters[name]), theirs) == [], name


def advertised(ports: Ports, listener: str) -> set[tuple[Api, int]]:
    port = ports.brokers[1] if listener == BROKER else ports.controller
    with Session(ports) as session:
        rows = session.call(Api.API_VERSIONS, 0, port)["api_keys"]
    return {(Api(row["api_key"]), each) for row in rows for each in range(row["min_version"], row["max_version"] + 1)}


@pytest.mark.parametrize("listener", [BROKER, CONTROLLER])
@pytest.mark.parametrize("name", [COMBINED, SEPARATE, NO_AUTHORIZER])
def test_every_advertised_version_has_a_case(clusters: dict[str, Ports], name: str, listener: str) -> None:
    ours = advertised(clusters[name], listener)
    assert ours == {(case.api, case.version) for case in CASES if case.listener == listener}
    assert ours <= advertised(clusters[APACHE], listener)


def test_controller_listener_serves_every_version_before_login(clusters: dict[str, Ports], tmp_path: Path) -> None:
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
        offered = {(api, version) for api, version in advertised(ports, CONTROLLER) if api is not Api.API_VERSIONS}
        assert offered == {(case.api, case.version) for case in logins}
        for case in logins:
            assert differences(run(case, OURS, ports), run(case, APACHE, clusters[APACHE])) == [], case.name
