"""Servers join an ensemble that has quorum TLS and quorum SASL."""

import http.client
from contextlib import closing
from pathlib import Path

import trustme
from tests.servers.compat.zookeeper.dynamic_ensemble import Change, server_line, set_members
from tests.servers.compat.zookeeper.mixed_ensemble import start, write
from tests.servers.compat.zookeeper.test_mixed_sasl import ENABLED, LEARNER, SERVER, with_logins
from tests.servers.compat.zookeeper.test_mixed_static_members import RECONFIG
from tests.support.ensembles import OURS, Member
from tests.support.key_stores import PASSWORD, Holder
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import RawClient

from quorate.servers.zookeeper.protocol.constants import Op

HOSTS = {1: "127.0.0.1", 2: "127.0.0.2", 3: "127.0.0.3", 4: "localhost", 5: "127.0.0.5"}
"""The host in each server's line and certificate. All connections come from 127.0.0.1."""


def add(member: Member, line: str) -> None:
    with RawClient(member.host, member.client_port, timeout=TIMEOUT_S) as client:
        assert client.call(Op.RECONFIG, Change(joining=line).body)[-1].err == 0


def admin_status(port: int, name: str) -> int:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", "/commands/ruok", headers={"Host": f"{name}:{port}", "User-Agent": "Mozilla/5.0"})
        return connection.getresponse().status


def test_new_servers_join(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "trusted.pem"))
    with closing(with_logins([OURS] * 5, tmp_path, ENABLED, LEARNER, SERVER)) as ensemble:
        by_address, two, three, by_name, elsewhere = ensemble.members
        lines = {member: server_line(member, host=HOSTS[member.sid]) for member in ensemble.members}
        (admin_port,) = free_ports(1)
        for member in ensemble.members:
            settings = {
                **RECONFIG,
                "syncLimit": "40",
                "sslQuorum": "true",
                "ssl.quorum.keyStore.location": Holder(
                    authority, tmp_path, f"{member.sid}", host=HOSTS[member.sid]
                ).p12,
                "ssl.quorum.keyStore.password": PASSWORD,
                "ssl.quorum.trustStore.location": tmp_path / "trusted.pem",
                "admin.enableServer": str(member is three).lower(),
                "admin.serverAddress": "127.0.0.1",
                "admin.serverPort": admin_port,
            }
            listed = {lines[two], lines[three], lines[member]}
            set_members(member, [*[f"{key}={value}" for key, value in settings.items()], *sorted(listed)])
        start(two, three)
        elsewhere.start()
        start(by_address, by_name)
        refusal = "is for 127.0.0.5, expected one of 127.0.0.2, 127.0.0.3, or a name of its own address 127.0.0.1"
        wait_until(lambda: refusal in three.process.output(), TIMEOUT_S, "a certificate for another host is refused")
        assert elsewhere.mode == ""

        leader = ensemble.leader()
        add(leader, lines[by_name])
        add(leader, lines[elsewhere])
        elsewhere.wait_serving()
        write(elsewhere, "/joined", 1)

        assert admin_status(admin_port, "zk6.invalid") == 403
        add(leader, "server.6=zk6.invalid:2888:3888:observer;2181")
        wait_until(lambda: admin_status(admin_port, "zk6.invalid") == 200, TIMEOUT_S, "the new name is accepted")
        assert_equal_trees(ensemble)
        assert not any("Traceback" in member.process.output() for member in ensemble.members)
