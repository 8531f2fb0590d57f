"""One member of a cluster: everything that the supervisor and its clients know about one server.

A cluster is a list of members. Each has its own configuration, which may differ even within one service.
``cluster.description`` explains how a list is produced and started.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from quorate.runtime.net.container import ContainerNetwork

LOG: Final = "log"
"""The file in a member's folder that has its output."""


class MemberSpec(NamedTuple):
    """A server to run. All addresses are ``host:port``."""

    service: str
    """Its key in the service table."""
    number: int
    """Its number, which is unique within the service.

    For a Kafka broker this should be the broker id, because the test helpers look brokers up by id.
    """
    folder: str
    """Its own directory, from ``Site.folder``."""
    command: Sequence[str]
    """Its program and arguments. For one of our servers, this is for example ``launcher.quorate("kafka", file)``."""
    environment: Mapping[str, str] = {}
    """Its own variables. They override those of the supervisor."""
    files: Mapping[str, str] = {}
    """The texts that are written before the cluster starts, by their paths relative to ``folder``."""
    prepare: Callable[[], str] = lambda: ""
    """Called before each start, for example to format a directory. It returns why the start must wait, or ""."""
    after: Sequence[str] = ()
    """The names of the members that must have responded before this one is started."""

    ports: Mapping[str, int] = {}
    """All ports on which it listens. The keys are the names from ``Service.ports``, where those apply."""
    endpoints: Mapping[str, str] = {}
    """The addresses for clients on this machine, keyed as in ``Service.endpoints``. A controller has none."""
    advertised: Mapping[str, str] = {}
    """The addresses that are shown to the user, where they differ from ``endpoints``."""
    credentials: Mapping[str, str] = {}
    """The login for ``endpoints``, with the same keys as ``Service.credentials``."""
    page: str = "-"
    """The URL of its status page."""

    container: str = ""
    """The name of the container that this member replaces. Commands accept it in place of ``name``."""
    network: ContainerNetwork | None = None
    """Its container's network. The supervisor passes this to ``command`` and ``proxy`` in environment variables."""
    names: Sequence[str] = ()
    """The host names of its container."""
    named: Mapping[str, str] = {}
    """Maps each address that clients reach through ``names`` to the address on which the member really listens.

    All keys have the same host, which is the container's IP address.
    """
    published: Mapping[str, str] = {}
    """If ``quorate explore`` listens on the published addresses, this maps each one to the member's real address."""

    polled_at: str = ""
    """The address at which the supervisor polls the role of an external program. It is "" for Quorate's own servers."""
    proxy: Sequence[str] = ()
    """For Redis and the databases: the command of the proxy that listens on the client port and applies fault rules."""
    upstream: Sequence[str] = ()
    """If the member is only a proxy: the addresses of the servers behind it."""
    master_name: str = ""
    """For a sentinel: the name of the master that clients should ask for."""

    @property
    def name(self) -> str:
        """The name in the status table and in commands, such as ``kafka/1``."""
        return f"{self.service}/{self.number}"

    @property
    def address(self) -> str:
        """The address of its first endpoint, or "" if it has no clients."""
        return next(iter(self.endpoints.values()), "")

    @property
    def log(self) -> str:
        return os.path.join(self.folder, LOG)
