"""Real Redis or Valkey servers of a cluster for tests, and the sentinels that watch them."""

import socket
from typing import Final

from quorate.cluster.control_client import ClusterError
from quorate.common.address import split_host_port
from quorate.testing.members import Service

_PATIENCE: Final = 20.0


class Redis(Service):
    name = "redis"
    leads = "master"

    def reset(self) -> None:
        """FLUSHALL at the master."""
        host, port = split_host_port(self.leader.address)
        with socket.create_connection((host, port), _PATIENCE) as connection:
            connection.sendall(b"FLUSHALL\r\n")
            answer = connection.recv(1024)
        if answer != b"+OK\r\n":
            raise ClusterError(f"{host}:{port} answers to FLUSHALL: {answer.decode('utf-8', 'replace').strip()}")


class Sentinel(Service):
    """``hosts`` are the sentinels'; the master that they watch is called ``master_name``."""

    name = "sentinel"
    needs = ("redis",)
    master_name: Final = "mymaster"

    def reset(self) -> None:
        """There is nothing that clients store here."""
