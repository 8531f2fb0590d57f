"""Discovery of the running ``quorate up``, so that commands need no addresses.

The addresses always come from the live supervisor, through its control socket. Files only say where to ask. So a
stopped cluster is never confused with another one that now has its ports.

The per-user record is the directory ``$XDG_STATE_HOME/quorate/running``, with a symbolic link to each data directory.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple

from quorate.cluster.control_client import ClusterError, ControlClient, SupervisorTimeoutError
from quorate.cluster.data_dir import MARKER, refuse_foreign
from quorate.cluster.messages import MemberStatus
from quorate.cluster.ownership import state_folder
from quorate.errors import UsageError

VARIABLE = "QUORATE_DATA_DIR"
"""The environment variable that names the data directory if ``--data-dir`` is not given."""
DEFAULT_DATA_DIR = "./data"


class NotRunningError(UsageError):
    """No running ``quorate up`` was found."""


class RunningCluster(NamedTuple):
    """A running ``quorate up``. Its members may still be starting."""

    data_dir: str
    """The absolute path of the data directory, which ``ControlClient`` takes."""
    control: str
    """The path of the control socket."""
    endpoints: Mapping[str, Sequence[str]]
    """Each member's ``host:port``, by endpoint: zookeeper, kv, consul, eureka, sentinel, redis or kafka."""
    credentials: Mapping[str, Mapping[str, str]]
    """The client credentials by service and by address, as in ``Access.credentials``."""
    without_clients: Sequence[MemberStatus]
    """The members that have no endpoint, such as Kafka's dedicated controllers."""
    has_upstream: bool = False
    """Whether some members are proxies for servers that the cluster does not run."""

    def addresses(self, endpoint: str) -> Sequence[str]:
        """Return the ``host:port`` of each member. Raises UsageError if the cluster does not have the endpoint."""
        if endpoint not in self.endpoints:
            raise UsageError(
                f"the cluster in {self.data_dir} does not run {endpoint}; it has {', '.join(self.endpoints)}"
            )
        return self.endpoints[endpoint]


def find(data_dir: str | None = None) -> RunningCluster:
    """Return the running cluster.

    The cluster is taken from the first of these that is present: ``data_dir``, the variable ``QUORATE_DATA_DIR``,
    ``./data`` if it is a data directory, and the user's record of running clusters.

    Raises:
        NotRunningError: That cluster is not running.
        UsageError: The record has several running clusters, or the directory is not the user's own.
        SupervisorTimeoutError: A supervisor is suspended.
    """
    named = data_dir or os.environ.get(VARIABLE)
    refuse_foreign(named or DEFAULT_DATA_DIR)
    if named:
        found = _query(named)
        if found is None:
            source = "" if data_dir else f" (${VARIABLE})"
            raise NotRunningError(
                f"no `quorate up` runs with the data folder {named}{source}; name one with --data-dir"
            )
        return found
    if found := _query(DEFAULT_DATA_DIR):
        return found
    others = running()
    folders = ", ".join(other.data_dir for other in others)
    if os.path.exists(os.path.join(DEFAULT_DATA_DIR, MARKER)):
        # Do not fall back to another cluster. The user is in a project with its own cluster, and does not expect to
        # change the data of a different one.
        hint = f"name another with --data-dir (running: {folders})" if others else "name another with --data-dir"
        raise NotRunningError(
            f"no `quorate up` of yours runs with the data folder {DEFAULT_DATA_DIR}; start it, or {hint}"
        )
    if not others:
        raise NotRunningError("no `quorate up` is running; start one with `quorate up --detach`")
    if len(others) > 1:
        raise UsageError(f"several clusters are running; choose one with --data-dir or ${VARIABLE}: {folders}")
    return others[0]


def find_folder(data_dir: str | None = None) -> str:
    """Return the directory that ``find`` would choose, even if its cluster has stopped. Raises as ``find`` does."""
    named = data_dir or os.environ.get(VARIABLE)
    refuse_foreign(named or DEFAULT_DATA_DIR)
    if named:
        return named
    return DEFAULT_DATA_DIR if os.path.exists(os.path.join(DEFAULT_DATA_DIR, MARKER)) else find().data_dir


def running() -> list[RunningCluster]:
    """Return the user's running clusters from the record. Clusters of tests are not recorded."""
    record = _record_dir()
    try:
        names = sorted(os.listdir(record))
    except OSError:
        return []
    found = (_query(os.path.join(record, name)) for name in names)
    return list({cluster.data_dir: cluster for cluster in found if cluster is not None}.values())


@contextmanager
def recorded(data_dir: str) -> Iterator[None]:
    """List ``data_dir`` in the user's record for the duration of the block, unless the record cannot be written."""
    record = _record_dir()
    link = ""
    with suppress(OSError):
        os.makedirs(record, 0o700, exist_ok=True)
        target = os.path.realpath(data_dir)
        for entry in os.scandir(record):
            # Remove stale links, which a supervisor leaves behind if it is killed.
            with suppress(OSError):
                if not os.path.exists(entry.path) or os.readlink(entry.path) == target:
                    os.unlink(entry.path)
        link = os.path.join(record, os.urandom(8).hex())
        os.symlink(target, link)
    try:
        yield
    finally:
        with suppress(OSError):
            os.unlink(link)


def _record_dir() -> str:
    return str(state_folder() / "running")


def _query(data_dir: str) -> RunningCluster | None:
    """Ask the supervisor of ``data_dir`` for its description. Return None if there is none, or it is stopping."""
    try:
        with closing(ControlClient(data_dir)) as control:
            found = control.describe()
            without_clients = [member for member in control.members() if not member.address]
        # Ignore a copy of a running cluster's directory, which still names that cluster's control socket.
        if not os.path.samefile(found.data_dir, data_dir):
            return None
    except SupervisorTimeoutError:
        raise
    except UsageError, ClusterError, OSError:
        return None
    return RunningCluster(
        found.data_dir, control.path, found.endpoints, found.credentials, without_clients, bool(found.upstream)
    )
