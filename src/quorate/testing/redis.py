"""The real Redis or Valkey servers of a test cluster, and the sentinels that monitor them."""

import socket
from typing import Final

from quorate.cluster.control_client import ClusterError
from quorate.common.address import split_host_port
from quorate.testing.members import Service

_TIMEOUT_S: Final = 20.0


class Redis(Service):
    """The Redis servers. ``leader`` is the master."""

    name = "redis"
    leader_role = "master"

    def reset(self) -> None:
        """Send FLUSHALL to the master."""
        host, port = split_host_port(self.leader.address)
        with socket.create_connection((host, port), _TIMEOUT_S) as connection:
            connection.sendall(b"FLUSHALL\r\n")
            response = connection.recv(1024)
        if response != b"+OK\r\n":
            raise ClusterError(f"{host}:{port} rejected FLUSHALL: {response.decode('utf-8', 'replace').strip()}")


class Sentinel(Service):
    """The sentinels. ``hosts`` are their addresses, and ``master_name`` names the master that they monitor."""

    name = "sentinel"
    needs = ("redis",)
    master_name: Final = "mymaster"

    def reset(self) -> None:
        """Do nothing, because clients store no data in sentinels."""
