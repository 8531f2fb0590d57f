"""The description of a cluster: the producers of its members, and its lifetime.

The one entry point is ``cluster.start.run(description, ready)``. ``quorate up`` calls it in its own process.
``testing.supervisor_process.SupervisorProcess(description)`` calls it in a child, for ``run``, ``explore`` and tests.

Folders and free ports are known only once the supervisor has locked the data folder. A description therefore holds
*producers*: objects that create the members when the supervisor asks for them. Two packages provide producers:
``quorate.cluster.uniform`` for the options of ``up`` and the fixtures, and ``quorate.cluster.compose`` for containers.
"""

import math
import os
from collections.abc import Collection, Sequence
from functools import cached_property
from typing import NamedTuple, Protocol

from quorate.cluster.data_dir import DataFolder, refuse_foreign
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import ClusterOptions


class Producer(Protocol):
    """A source of members. It is pickled on its way to a supervisor in another process."""

    @property
    def services(self) -> Collection[str]:
        """The services to which its members belong. Their server modules are imported in advance."""

    @property
    def original_ports(self) -> Collection[int]:
        """The ports of the user's servers for which its members stand, as far as it knows them."""

    def members(self, site: Site) -> Sequence[MemberSpec]:
        """Return the members. This is called once, in the supervisor's process. Raises UsageError."""


class ClusterDescription(NamedTuple):
    """A cluster to start."""

    producers: Sequence[Producer]
    data_dir: str = ""
    """The data folder. If it is empty, ``SupervisorProcess`` chooses a temporary one."""
    temporary: bool = False
    """Whether the data folder is created, and deleted at the end."""
    fsync: bool = False
    """Whether the members sync their files even in a temporary folder."""
    faults: bool = True
    """Whether tests may reset the data, and inject network faults, clock faults and faults in single requests."""
    safeguards: bool = False
    """Whether the members may use Quorate's safeguards: protections for clients that the original servers lack."""
    log_level: str = "info"
    timeout: float = math.inf
    """The seconds after which the start fails, unless all members are serving."""
    console: bool = False
    console_port: int | None = None
    """The web console's port. 0 chooses a free port, and None chooses the default port if it is free."""
    parent: int | None = None
    """The PID of the supervisor's parent, if the cluster must stop when that process exits.

    Such a cluster belongs to a test, so it is not recorded for ``cluster.discovery``.
    """
    owner: int = 0
    """The PID of the process on whose behalf ``parent`` started the cluster, or 0 if that is ``parent`` itself."""
    initial_data: str = ""
    """A folder with files of members, which are copied into a temporary data folder before the members are set up."""

    @property
    def services(self) -> list[str]:
        return list(dict.fromkeys(service for producer in self.producers for service in producer.services))


class Site:
    """Allocates folders and ports for the producers of one cluster.

    The constructor raises UsageError if the user has neither created nor adopted the data folder.
    """

    def __init__(self, description: ClusterDescription) -> None:
        refuse_foreign(description.data_dir)
        self.description = description
        self.members: list[MemberSpec] = []
        """The members of the earlier producers."""

    @cached_property
    def data(self) -> DataFolder:
        """The locked data folder. It is created on first use, so that an early refusal leaves nothing behind."""
        return DataFolder(self.description.data_dir, ClusterOptions(temporary=self.description.temporary))

    def folder(self, service: str, number: int, container: str = "") -> str:
        """Create a member's directory if necessary, and return its absolute path. Raises UsageError."""
        return os.path.abspath(self.data.create_member(service, number, container))

    def free_port(self) -> int:
        """Return a port of 127.0.0.1 that no other member or starting cluster gets. Raises UsageError."""
        return self.data.reserve_port()
