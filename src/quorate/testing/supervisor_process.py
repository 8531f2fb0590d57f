"""The ``quorate up`` process behind ``Cluster`` and ``quorate run``."""

import os
import subprocess
import tempfile
from collections.abc import Iterable, Mapping, Sequence

from quorate.cluster.control_client import ClusterError
from quorate.cluster.fork_server import Request, remove_remains
from quorate.cluster.launcher import QUORATE
from quorate.cluster.services import SERVICES
from quorate.testing import fork_client
from quorate.testing.parts import ServiceSet
from quorate.testing.specs import Spec


class SupervisorProcess:
    """A ``quorate up`` that runs until ``close``. If this process is killed, it stops and cleans up by itself.

    It has its own process group, so it survives Ctrl-C for the tests' teardown. In the caller's group, its exit could
    also orphan that group, to which the kernel then sends SIGHUP if one of its processes is stopped.
    """

    def __init__(self, services: Iterable[str], options: Sequence[str], data_dir: str | None) -> None:
        """Start the process. Any thread may do so.

        Args:
            services: The names of the services that ``options`` start.
            options: The options of ``quorate up`` that describe the services.
            data_dir: A directory that is kept, or None for a temporary one.
        """
        self._temporary = not data_dir
        self.data_dir = data_dir or os.path.join(tempfile.gettempdir(), f"quorate-testing-{os.urandom(8).hex()}")
        self.warnings: list[str] = []
        """The warnings that it has printed, once ``connect`` has returned."""
        self._services = list(services)
        self._owner = os.getpid()
        directory = [f"--data-dir={self.data_dir}", *(["--temporary"] if self._temporary else [])]
        options = ["--faults", "--no-safeguards", *options, *directory]
        request = Request(options, self._services, os.environ.copy(), self.data_dir if self._temporary else "")
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        self._process = fork_client.start(request, self._errors.fileno()) or subprocess.Popen(
            [*QUORATE, "up", f"--with-parent={os.getpid()}", *options],
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            process_group=0,
        )

    def connect(self, specs: Mapping[str, Spec] | None = None) -> ServiceSet:
        """Wait until the services are ready for clients, and return them. Raises QuorateError."""
        assert self._process.stdout is not None
        try:
            is_ready = self._process.stdout.readline() == b"ready\n"
        except ConnectionError:  # the fork server has died
            is_ready = False
        if not is_ready:
            self._process.wait()
        descriptor = self._errors.fileno()
        lines = os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode("utf-8", "replace").splitlines()
        if not is_ready:
            reason = lines[-1].removeprefix("quorate: ") if lines else "no output"
            raise ClusterError(f"the cluster does not start: {reason}")
        self.warnings = [line for line in lines if line.startswith("warning: ")]
        parts = ServiceSet(self.data_dir, specs)
        try:
            for name in set(self._services) - set(parts.names):
                # Only an external program can be missing. The search raises the error that says how to install it.
                if (find := SERVICES[name].program) is not None:
                    find(os.path.join(self.data_dir, name, "1"))
            for service in parts.all():
                if service.name not in parts.upstream:
                    service._prepare()
        except BaseException:
            parts.close()
            raise
        return parts

    def close(self) -> None:
        """Stop all processes, and remove the temporary directory. Do nothing in a forked child of the owner."""
        if os.getpid() != self._owner:
            return
        self._process.terminate()
        try:
            self._process.wait(20.0)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        assert self._process.stdout is not None
        self._process.stdout.close()
        self._errors.close()
        if self._temporary:
            remove_remains(self.data_dir)
