"""Runs the services of a compose file without a container engine. Requires root.

Each service is a real process with its own root directory, host name and network namespace. It gets the user, folders,
variables and command of its Containerfile target, and the variables and volumes of the compose file. This machine's
system directories and Python take the place of the base image and the build stage. Ports are not published: clients
connect to ``Container.host``, or run in a container.

A service that is to end by itself has its exit status in the field ``x-exits``.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

import yaml
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import network_or_skip
from tests.support.processes import PACKAGES, ROOT, ServerProcess, wait_until

from quorate import builds

_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_OWN_BIN = "/usr/local/sbin"
_NOT_FOUND = 127
"""The exit status for a command that does not exist."""
_SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/dev", "/proc", "/etc/alternatives")


def _instructions(target: str) -> list[tuple[str, str]]:
    """Return the instructions of a Containerfile stage, after those of the stages that it extends."""
    stages: dict[str, list[tuple[str, str]]] = {}
    current: list[tuple[str, str]] = []
    for line in (ROOT / "Containerfile").read_text().replace("\\\n", "").splitlines():
        instruction, _, rest = line.partition(" ")
        if instruction == "FROM":
            parent, _, name = rest.partition(" AS ")
            current = stages[name] = [*stages.get(parent, [])]
        elif instruction.isupper():
            current.append((instruction, rest))
    return stages[target]


def _words(command: str | list[str]) -> list[str]:
    """Return the arguments of a command in a compose file, where ``$$`` stands for a dollar sign."""
    return [word.replace("$$", "$") for word in (shlex.split(command) if isinstance(command, str) else command)]


class Container:
    """One service. ``root`` is its root directory, and ``host`` its IP address."""

    def __init__(self, folder: Path, name: str, service: Mapping[str, Any], host: str, prefix: list[str]) -> None:
        self.name, self.host = name, host
        self.root = folder / name
        self.service = service
        self._hostname: str = service.get("hostname", name)
        self._prefix = prefix
        self._folder = folder
        self._create()

    def _create(self) -> None:
        folder, name, service = self._folder, self.name, self.service
        self._environment = {"PATH": _PATH, "HOSTNAME": self._hostname, builds.VARIABLE: builds.running()}
        self._user, self._directory = "0:0", "/"
        python = (sys.prefix, sys.base_prefix, PACKAGES, *sys.path)
        self._mounts = {path: path for path in (*_SYSTEM, *sorted(filter(None, python))) if Path(path).is_dir()}
        (self.root / ".bin").mkdir(parents=True)
        self._mounts[_OWN_BIN] = str(self.root / ".bin")
        self._write("/etc/hosts", "127.0.0.1 localhost\n")
        self._write("/etc/nsswitch.conf", "hosts: files\n")
        self._write(
            "/opt/quorate/bin/quorate", f'#!/bin/sh\nPYTHONPATH="{PACKAGES}" exec "{sys.executable}" -m quorate "$@"\n'
        )
        (self.root / "tmp").mkdir()
        (self.root / "tmp").chmod(0o1777)
        image = self._build(service["build"]["target"] if "build" in service else service["image"].split("-")[-1])
        # An entry point in the compose file also discards the image's command.
        arguments = _words(service.get("command", [] if "entrypoint" in service else image["CMD"]))
        command = [*_words(service.get("entrypoint", image["ENTRYPOINT"])), *arguments]
        if "user" in service:
            self._user = f"{service['user']}:0"
        for volume in service.get("volumes", ()):
            source, inside = volume.split(":")[:2] if ":" in volume else (f"{name}-{volume.replace('/', '-')}", volume)
            outside = folder / "volumes" / source
            if not source.startswith(".") and not outside.exists() and Path(f"{self.root}{inside}").exists():
                # A new named volume is a copy of the image's folder, but a new bind mount belongs to root.
                outside.parent.mkdir(exist_ok=True)
                subprocess.run(["cp", "-a", f"{self.root}{inside}", outside], check=True)
            outside.mkdir(parents=True, exist_ok=True)
            self._mounts[inside] = str(outside)
        variables = service.get("environment", {})
        if isinstance(variables, list):
            variables = dict(entry.split("=", 1) for entry in variables)
        self._environment |= variables
        self.process = ServerProcess(self._inside(command), folder / f"{name}.log")

    def _write(self, path: str, text: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def _build(self, target: str) -> dict[str, list[str]]:
        """Carry out the target's instructions, and return its ENTRYPOINT and CMD."""
        words: dict[str, list[str]] = {"ENTRYPOINT": []}
        for instruction, rest in _instructions(target):
            # /usr is this machine's, so no package is installed, and links for /usr/bin go to another usual folder.
            if instruction == "RUN" and "apt-get" not in rest:
                subprocess.run(self._inside(["sh", "-c", rest.replace(" /usr/bin/", f" {_OWN_BIN}/")]), check=True)
            elif instruction == "COPY" and not rest.startswith("--from=build "):
                *sources, destination = rest.split()
                for source in sources:
                    shutil.copy(ROOT / source, f"{self.root}{destination}")
            elif instruction == "ENV":
                expanded = re.sub(r"\$(\w+)", lambda found: self._environment[found[1]], rest)
                self._environment |= dict(pair.split("=", 1) for pair in expanded.split())
            elif instruction == "USER":
                self._user = rest
            elif instruction == "WORKDIR":
                self._directory = rest
            elif instruction in ("ENTRYPOINT", "CMD"):
                words[instruction] = json.loads(rest)
        return words

    def _inside(self, command: list[str]) -> list[str]:
        """Return the command that runs ``command`` in the container. Its mounts are visible only there."""
        steps = [["hostname", self._hostname]]
        for inside, outside in self._mounts.items():
            steps += [["mkdir", "-p", f"{self.root}{inside}"], ["mount", "--rbind", outside, f"{self.root}{inside}"]]
        script = " && ".join(map(shlex.join, steps)) + ' && exec "$@"'
        variables = [f"{name}={value}" for name, value in self._environment.items()]
        chroot = ["chroot", f"--userspec={self._user}", str(self.root), "env", "-i", "-C", self._directory, *variables]
        return [*self._prefix, "unshare", "--mount", "--uts", "sh", "-c", script, "sh", *chroot, *command]

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container, as ``docker exec`` does."""
        return subprocess.run(self._inside(list(command)), capture_output=True, text=True, timeout=2 * TIMEOUT_S)

    def recreate(self) -> None:
        """Stop the container, and start a new one with the same volumes."""
        assert self.process.stop() == 0, self.process.output()
        old = self.root.rename(self.root.with_name(f"{self.name}.old"))
        self._create()
        shutil.copy(old / "etc" / "hosts", self.root / "etc")
        self.start()

    def user_id(self) -> int:
        """Return the user ID of the server process."""
        return Path(f"/proc/{self.process.pid}").stat().st_uid

    def wait_until_healthy(self) -> None:
        """Wait until the service's health check passes, if it has one."""
        if "healthcheck" not in self.service:
            return
        test = self.service["healthcheck"]["test"]
        kind, *words = _words(["CMD-SHELL", test] if isinstance(test, str) else test)

        def healthy() -> bool:
            done = self.run(*(words if kind == "CMD" else ["/bin/sh", "-c", *words]))
            sys.stderr.write(done.stderr)
            assert done.returncode != _NOT_FOUND, done.stderr
            assert self.process.alive, self.process.output()
            return done.returncode == 0

        wait_until(healthy, TIMEOUT_S, f"{self.name} is healthy")

    def names(self) -> list[str]:
        """Return the names by which containers reach this one."""
        networks = self.service.get("networks", {})
        options = networks.values() if isinstance(networks, dict) else ()
        aliases = [alias for each in options for alias in (each or {}).get("aliases", ())]
        return [self.name, self._hostname, self.service.get("container_name", self.name), *aliases]

    def start(self) -> None:
        """Start the process. Wait for its exit, or until it has left root and has a socket in the state LISTEN (0A)."""
        self.process.start()
        if "x-exits" in self.service:
            wait_until(lambda: not self.process.alive, TIMEOUT_S, f"{self.name} exits")
            assert self.process.stop() == self.service["x-exits"], self.process.output()
            return

        def listening() -> bool:
            assert self.process.alive, self.process.output()
            network = Path(f"/proc/{self.process.pid}/net")
            return self.user_id() != 0 and any(" 0A " in table.read_text() for table in network.glob("tcp*"))

        wait_until(listening, TIMEOUT_S, f"{self.name} listens")


def _conditions(service: Mapping[str, Any]) -> dict[str, str]:
    """Return the conditions of ``depends_on`` by service."""
    needs = service.get("depends_on", ())
    return {name: needs[name]["condition"] if isinstance(needs, dict) else "service_started" for name in needs}


@contextmanager
def compose_up(file: Path | Mapping[str, Any], folder: Path) -> Iterator[list[Container]]:
    """Start the services of a compose file or of its content, each after those that it depends on.

    As in Docker's DNS, a service's name resolves only once it has started.
    """
    services = (yaml.safe_load(file.read_text()) if isinstance(file, Path) else file)["services"]
    order = TopologicalSorter({name: _conditions(service) for name, service in services.items()}).static_order()
    containers: list[Container] = []
    with network_or_skip(len(services)) as network:
        try:
            for index, (name, service) in enumerate(services.items()):
                containers.append(Container(folder, name, service, network.host(index), network.prefix(index)))
            by_name = {container.name: container for container in containers}
            for container in (by_name[name] for name in order):
                for name, condition in _conditions(container.service).items():
                    if condition == "service_healthy":
                        by_name[name].wait_until_healthy()
                for other in containers:
                    with (other.root / "etc" / "hosts").open("a") as hosts:
                        hosts.write(f"{container.host} {' '.join(container.names())}\n")
                container.start()
            for container in containers:
                container.wait_until_healthy()
            yield containers
        finally:
            for container in containers:
                container.process.kill()
                sys.stderr.write(f"--- {container.name}\n{container.process.output()[-3000:]}")
