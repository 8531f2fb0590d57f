"""The instances in DNS responses. The cluster is simulated."""

import dns.message
import pytest
from tests.support.virtual_servers import VirtualServers

from quorate.servers.consul.acl.resolver import ACLS_DISABLED
from quorate.servers.consul.dns.protocol import Lookup
from quorate.servers.consul.dns.server import DnsServer
from quorate.servers.consul.dns.settings import DnsSettings
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.registry.state.records import Instance, Node

pytestmark = pytest.mark.slow


def test_responses_choose_among_all_healthy_instances_and_examine_few(monkeypatch: pytest.MonkeyPatch) -> None:
    with VirtualServers() as servers:
        for number in range(30):
            service = {"ID": f"web-{number}", "Service": "web", "Address": f"10.1.0.{number}"}
            check = {
                "Name": f"web-{number}",
                "ServiceID": f"web-{number}",
                "Status": "passing" if number else "critical",
            }
            servers.put("catalog/register", {"Node": "a", "Address": "10.0.0.1", "Service": service, "Check": check})
        backend = servers.catalogs[1]
        server, node_of = DnsServer(backend, QueryEndpoints(backend, ACLS_DISABLED)), backend.node_of
        examined: list[Instance] = []

        def counted(instance: Instance) -> Node:
            examined.append(instance)
            return node_of(instance)

        def addresses(tcp: bool) -> list[str]:
            lookup = Lookup(dns.message.make_query("web.service.consul", "A").to_wire(), tcp)
            result = server.look_up(DnsSettings(), lookup, ACLS_DISABLED.resolve(""))
            assert result is not None
            return sorted(str(record) for record in dns.message.from_wire(result[0]).answer[0])

        healthy = sorted(f"10.1.0.{number}" for number in range(1, 30))
        assert addresses(tcp=True) == healthy
        monkeypatch.setattr(backend, "node_of", counted)
        assert sorted({address for _ in range(100) for address in addresses(tcp=False)}) == healthy
        assert len(examined) <= 100 * 5
