"""Command prefixes that imitate the systems on which the search runs, and a developer's own servers.

As a program, this is such a prefix. ``own-servers FILE COMMAND…`` needs namespaces of its own. It listens where a
developer's servers would, and writes the addresses that got a connection to the file. ``busy COMMAND…`` occupies the
one seccomp filter of a process that a program may answer.
"""

import select
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from quorate.explore.network.seccomp import Filter

PORTS = (5432, 3306, 6379)
SOCKETS = ("/run/postgresql/.s.PGSQL.5432", "/run/mysqld/mysqld.sock", "/run/redis/redis.sock", "/run/other/db.sock")


def _limits(users: int) -> tuple[str, ...]:
    script = f'cd /proc/sys/user && echo {users} >max_user_namespaces && echo 0 >max_net_namespaces && cd "$OLDPWD"'
    return "sh", "-c", f'{script} && exec "$@"', "sh"


ROOT_USER = ("unshare", "--map-root-user")
PLAIN_USER = ("unshare", "--map-user=1000", "--map-group=1000")
"""The command has no capabilities, and keeps its access to the test's files."""
WITHOUT_NAMESPACES = (*ROOT_USER, *_limits(1), *PLAIN_USER)
WITHOUT_ISOLATION = (*WITHOUT_NAMESPACES, sys.executable, __file__, "busy")
USERS = {
    "user with namespaces": PLAIN_USER,
    "user without namespaces": (*_limits(1), *PLAIN_USER),
    "root without namespaces": _limits(0),
}
"""The prefixes that may follow ``beside_own_servers``."""


def beside_own_servers(connections: Path) -> tuple[str, ...]:
    script = 'ip link set lo up && mount -t tmpfs none /run && exec "$@"'
    own_servers = sys.executable, __file__, "own-servers", str(connections)
    return *ROOT_USER, "--net", "--mount", "sh", "-c", script, "sh", *own_servers


def _own_servers(connections: str, *command: str) -> int:
    listeners = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in PORTS]
    for path in SOCKETS:
        Path(path).parent.mkdir()
        listeners.append(socket.create_server(path, family=socket.AF_UNIX))
    status = subprocess.call(command)
    Path(connections).write_text("".join(f"{each.getsockname()}\n" for each in select.select(listeners, [], [], 0)[0]))
    return status


def _busy(*command: str) -> int:
    with closing(Filter({})) as occupied:
        return subprocess.call(command, preexec_fn=occupied.enter)


if __name__ == "__main__":
    sys.exit(_busy(*sys.argv[2:]) if sys.argv[1] == "busy" else _own_servers(*sys.argv[2:]))
