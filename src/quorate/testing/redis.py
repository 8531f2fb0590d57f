"""Real Redis or Valkey servers of a cluster for tests, and the sentinels that watch them."""

import socket
from typing import Final

from quorate.cluster.control_client import ClusterError
from quorate.common.address import split_host_port
from quorate.testing.members import Service

_TIMEOUT_S: Final = 20.0


class Redis(Service):
    name = "redis"
    leader_role = "master"

    def reset(self) -> None:
        """FLUSHALL at the master."""
        host, port = split_host_port(self.leader.address)
        with socket.create_connection((host, port), _TIMEOUT_S) as connection:
            connection.sendall(b"FLUSHALL\r\n")
            response = connection.recv(1024)
        if response != b"+OK\r\n":
            raise ClusterError(f"{host}:{port} answers to FLUSHALL: {response.decode('utf-8', 'replace').strip()}")


class Sentinel(Service):
    """``hosts`` are the sentinels'; the master that they watch is called ``master_name``."""

    name = "sentinel"
    needs = ("redis",)
    master_name: Final = "mymaster"

    def reset(self) -> None:
        """There is nothing that clients store here."""
