"""The interface between the random operator and one cluster, of real processes or in virtual time."""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from pathlib import Path

ITEM = re.compile(rb"(?:item|topic|single)-\d{4}")
"""The name of an item. It must appear literally in the files. An item named ``single`` has only one replica."""


class Driver(ABC):
    """A cluster whose volumes are real folders. The names of a member's files in ``root`` begin with its id.

    Attributes:
        members: The ids that the configuration files list. The operator changes it before it calls a method below.
    """

    volumes: tuple[str, ...] = ("data",)
    """The names of each member's volumes."""
    unsupported: frozenset[str] = frozenset()
    """The kinds of steps that the service does not have."""
    optional_volumes: tuple[str, ...] = ()
    """The volumes that a member's file can omit."""
    deletable: tuple[str, ...] = ()
    """The kinds of files for :meth:`delete_oldest`."""
    has_partitions = False
    """Whether records are in partitions, apart from the replicated log."""
    reports_losses = False
    """Whether the status stays red after the last copy of a record is destroyed, until :meth:`accept_losses`."""
    moves_without_a_command = False
    """Whether a member on new addresses contacts the stored ones of the others."""
    lost_quorum = r"quorate restore"
    """A pattern in the message that sends the operator to :meth:`recover`."""

    def __init__(self, root: Path, size: int = 3) -> None:
        self.root = root
        self.members = list(range(1, size + 1))
        self.omitted: set[tuple[int, str]] = set()
        """The members and volumes that :meth:`configure` leaves out."""

    def machine(self, node: int) -> Path:
        """Return the folder that has the member's mount points, and nothing else."""
        return self.root / str(node)

    def volume(self, node: int, name: str) -> Path:
        return self.machine(node) / name

    def empty_members_vote(self, count: int) -> bool:
        """Return whether so many members with empty volumes take part in a quorum, as those of the original do."""
        return False

    def may_lack_a_quorum(self, mistaken: Collection[int]) -> bool:
        """Return whether :meth:`recover` may be needed after these members have had the wrong volumes."""
        return 2 * len(mistaken) >= len(self.members)

    def may_have_a_quorum(self, running: Collection[int]) -> bool:
        """Return whether these members may be enough to go on without the others."""
        return 2 * len(running) > len(self.members)

    def fewest_copies(self) -> int:
        """Return the number of members that must have ``item-NNNN`` before it is acknowledged."""
        return len(self.members) // 2 + 1

    def may_change_role(self, node: int) -> bool:
        return False

    # ---- The cluster

    @abstractmethod
    def found(self) -> None:
        """Configure, format and start the members, and age the cluster. The mount points exist."""

    @abstractmethod
    def copy(self, root: Path) -> Driver:
        """Return a stopped cluster with the same members and settings on other addresses, with its files written."""

    @abstractmethod
    def close(self) -> None:
        """Kill all members."""

    @abstractmethod
    def wait(self, condition: Callable[[], bool]) -> bool:
        """Let time pass until the condition holds. Return False after a timeout that a correct service never needs."""

    @abstractmethod
    def settle(self) -> None:
        """Give the members the time to do something wrong. No check depends on how long that is."""

    # ---- Processes

    @abstractmethod
    def start(self, node: int) -> None:
        """Start a stopped member, and return once it has read its files or has exited."""

    @abstractmethod
    def stop(self, node: int) -> None:
        """Shut a member down, if it runs."""

    @abstractmethod
    def kill(self, node: int) -> None:
        """Kill a member, if it runs."""

    @abstractmethod
    def frozen(self, node: int) -> AbstractContextManager[None]:
        """Keep a running member from changing its files, so that a copy of them is like a snapshot of its volumes."""

    @abstractmethod
    def running(self, node: int) -> bool:
        """Return False for a member that was never started, was stopped, or has exited."""

    # ---- What the operator sees

    @abstractmethod
    def green(self) -> bool:
        """Return whether the check between two restarts passes: ``quorate status`` for all members."""

    @abstractmethod
    def messages(self, node: int) -> str:
        """Return what the member has logged since its last start, and what ``quorate status`` says of it."""

    @abstractmethod
    def write(self, number: int) -> set[str]:
        """Try to write ``item-NNNN`` and other items with this number, and return those that were acknowledged."""

    @abstractmethod
    def read(self, node: int, items: Collection[str]) -> dict[str, bool]:
        """Read through a member. Return whether each item exists, and leave out those without a response."""

    def serves_a_new_client(self) -> bool:
        """Return whether a new client can do its work, apart from :meth:`read`."""
        return True

    # ---- What the operator does

    def accept_losses(self) -> bool:
        """Follow the messages about records that are lost, duplicated or set aside. Return whether there were any."""
        return False

    def delete_oldest(self, node: int, kind: str) -> None:
        """Delete a stopped member's oldest files of this kind."""
        raise AssertionError("this service has no files to delete")

    def move_partitions(self, node: int) -> None:
        """Replace a stopped member's volumes with newly formatted ones, and keep only its partitions."""
        raise AssertionError("this service has no partitions")

    def start_replaced(self, node: int) -> None:
        """Start a member on empty volumes, and wait only for its readiness probe. It needs ``reports_losses``."""
        raise AssertionError("this service has no rolling replacement")

    @abstractmethod
    def run(self, command: str) -> bool:
        """Run a command from a message, and return whether it succeeded."""

    @abstractmethod
    def configure(self, *moved: int) -> None:
        """Write the files of all members, with new addresses for the ``moved`` ones. Restart nothing."""

    @abstractmethod
    def grow(self, node: int) -> None:
        """Add a member to a green cluster as the documentation says, and leave all members running."""

    @abstractmethod
    def shrink(self, node: int) -> None:
        """Remove a member from a green cluster as the documentation says, and stop it."""

    def change_role(self, node: int) -> None:
        """Give a stopped member its other role in the next :meth:`configure`."""
        raise AssertionError("the members of this service have only one role")

    def rebalance(self) -> None:
        """Give the members that an edit has added their replicas, if the service does not do that by itself."""
        return

    def recover(self, survivor: int) -> None:
        """Follow the runbook for a lost quorum, with the data of one member. All members are stopped."""
        raise AssertionError("the runbook has no recovery from a lost quorum for this service")
