"""Starts a cluster from its description, and supervises it in this process."""

import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from quorate import __version__
from quorate.cluster import console_launcher, discovery
from quorate.cluster.console_launcher import ConsoleLauncher
from quorate.cluster.data_dir import CONTROL, copy_with_owners
from quorate.cluster.description import ClusterDescription, Site
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import HOST
from quorate.cluster.supervisor import STOP_SIGNALS, STOP_TIMEOUT, Supervisor
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import restrict_umask
from quorate.runtime.process import syscalls

Ready = Callable[[Sequence[MemberSpec], str | None], None]
"""Called once all members are serving, with the members and the console's URL."""


def run(description: ClusterDescription, ready: Ready, *, repeat_table: bool = False) -> int:
    """Run the cluster until a stop signal, and return 0. ``repeat_table`` is as for ``Supervisor``.

    Raises:
        UsageError: The description is refused. No member has been started.
        QuorateError: A member does not start.
    """
    with ExitStack() as stack:
        if description.temporary:
            # Resolve the path first. For a path such as new/../old/., makedirs would not report that the directory
            # exists.
            description = description._replace(data_dir=os.path.realpath(description.data_dir))
            stack.enter_context(_temporary(description.data_dir))
            if not description.fsync:
                stack.enter_context(syscalls.without_syncs())
        restrict_umask()
        site = Site(description)
        if description.initial_data:
            site.data.mark(())
            copy_with_owners([os.path.join(description.initial_data, ".")], description.data_dir)
        members = _produce(site)
        site.data.install(members)
        console = _console(description, secured=any(member.credentials for member in members))
        supervisor = Supervisor(
            f"quorate {__version__}, data in {description.data_dir}",
            members,
            site.data.lock,
            lambda: ready(members, console.url if console else None),
            # Kill the members of a temporary cluster at once. A clean shutdown would save data that is about to be
            # deleted, and would wait for members that a fault has removed.
            0 if description.temporary else STOP_TIMEOUT / SECOND,
            control=os.path.join(description.data_dir, CONTROL),
            network=description.faults,
            parent=description.parent,
            owner=description.owner,
            console=console,
            repeat_table=repeat_table,
            ready_seconds=description.timeout,
        )
        # A test's cluster is not recorded, so that commands never find it by accident.
        if description.parent is None:
            stack.enter_context(discovery.recorded(description.data_dir))
        return supervisor.run()


def _produce(site: Site) -> list[MemberSpec]:
    """Ask each producer for its members. Raises UsageError."""
    for producer in site.description.producers:
        for member in producer.members(site):
            if any(member.name == other.name for other in site.members):
                raise UsageError(f"the member {member.name} is described twice; start {member.service} in only one way")
            site.members.append(member)
    return site.members


@contextmanager
def _temporary(path: str) -> Iterator[None]:
    """Create a directory, and delete it at the end of the block. Raises UsageError if it exists."""
    # Block these signals until the supervisor has installed its handlers. Otherwise they could end the process without
    # deleting the directory.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        try:
            os.makedirs(path, 0o700)
        except FileExistsError:
            raise UsageError(f"--temporary: {path} exists, expected a new name in --data-dir") from None
        # Keep the directory open, so that another directory at the same path cannot reuse its inode and be deleted by
        # mistake.
        created = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            yield
        finally:
            with suppress(OSError):
                if os.path.samestat(os.fstat(created), os.stat(path)):
                    shutil.rmtree(path, ignore_errors=True)
            os.close(created)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _console(description: ClusterDescription, secured: bool) -> ConsoleLauncher | None:
    """Listen on the console's port, if the cluster has a console. Raises UsageError."""
    if not description.console:
        return None
    listener = console_launcher.listen(HOST, description.console_port)
    if description.console_port is None and listener.getsockname()[1] != console_launcher.USUAL_PORT:
        sys.stderr.write(f"the console's default port {console_launcher.USUAL_PORT} is in use, so it gets another\n")
    return ConsoleLauncher(listener, description.data_dir, description.faults, secured)
