"""The supervisor behind ``Cluster`` and ``quorate run``."""

import os
import pickle
import subprocess
import tempfile
from collections.abc import Mapping

from quorate.cluster import launcher
from quorate.cluster.control_client import ClusterError
from quorate.cluster.description import ClusterDescription
from quorate.cluster.fork_server import Request, remove_remains
from quorate.cluster.services import SERVICES
from quorate.errors import QuorateError
from quorate.testing import fork_client
from quorate.testing.service_set import ServiceSet
from quorate.testing.specs import Spec


class SupervisorProcess:
    """A supervisor that runs until ``close``. It stops and cleans up by itself if the calling process is killed.

    It has its own process group, so the cluster is still available for the tests' teardown after Ctrl-C. There is a
    second reason. If the supervisor were in the caller's group, its exit could orphan that group, and the kernel sends
    SIGHUP to an orphaned group that contains a stopped process.
    """

    def __init__(self, description: ClusterDescription, variables: Mapping[str, str] | None = None) -> None:
        """Start the process, with some extra environment variables for its servers. Any thread may do so."""
        if not description.data_dir:
            data_dir = os.path.join(tempfile.gettempdir(), f"quorate-testing-{os.urandom(8).hex()}")
            description = description._replace(data_dir=data_dir, temporary=True)
        self.data_dir = description.data_dir
        self.warnings: list[str] = []
        """The warnings that the supervisor has printed, once ``connect`` has returned."""
        self._temporary = description.temporary
        self._services = description.services
        self._owner = os.getpid()
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        modules = [type(producer).__module__ for producer in description.producers]
        environment = {**os.environ, **(variables or {})}
        request = Request(modules, self._services, environment, self.data_dir if self._temporary else "")
        with tempfile.TemporaryFile() as file:
            pickle.dump(description, file)
            file.flush()
            file.seek(0)
            self._process = fork_client.start(request, file.fileno(), self._errors.fileno()) or subprocess.Popen(
                launcher.python(launcher.SUPERVISOR, str(file.fileno()), str(self._owner), str(self._owner)),
                bufsize=0,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=self._errors,
                pass_fds=[file.fileno()],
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
            reason = lines[-1] if lines else "no output"
            raise ClusterError(f"the cluster does not start: {reason}")
        self.warnings = [line for line in lines if line.startswith("warning: ")]
        service_set = ServiceSet(self.data_dir, specs)
        try:
            for name in set(self._services) - set(service_set.names):
                # A service can be missing only if its program is not installed. Looking for the program raises an error
                # that says how to install it.
                if (find := SERVICES[name].program) is not None:
                    find(os.path.join(self.data_dir, name, "1"))
            in_containers = {member.service for member in service_set.control.members() if member.container}
            for service in service_set.all():
                if service.name in in_containers:
                    try:
                        service._prepare_containers()
                    except QuorateError as error:
                        # The users in the compose file may lack the permissions for this check. Docker would start the
                        # service anyway, so only warn.
                        self.warnings.append(f"warning: {service.name} may not be ready: {error}")
                elif service.name not in service_set.upstream:
                    service._prepare()
        except BaseException:
            service_set.close()
            raise
        return service_set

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
