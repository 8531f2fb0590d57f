"""Runs the services of a compose file without a container engine. Requires root.

Each service is a real process with its own root directory, host name and network namespace. It gets the user, folders,
variables and command of its Containerfile target, and the variables and volumes of the compose file. This machine's
system directories and Python take the place of the base image and the build stage. Ports are not published: clients
connect to ``Container.host``, or run in a container.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml
from tests.support.namespaces import network_or_skip
from tests.support.processes import PACKAGES, ROOT, ServerProcess, wait_until

from quorate import builds

TIMEOUT_S = 180.0
_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/dev", "/proc")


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


class Container:
    """One service. ``root`` is its root directory, and ``host`` its IP address."""

    def __init__(self, folder: Path, name: str, service: Mapping[str, Any], host: str, prefix: list[str]) -> None:
        self.name, self.host = name, host
        self.root = folder / name
        self.service = service
        self._prefix = prefix
        self._folder = folder
        self._create()

    def _create(self) -> None:
        folder, name, service = self._folder, self.name, self.service
        self._environment = {"PATH": _PATH, builds.VARIABLE: builds.running()}
        self._user, self._directory = "0:0", "/"
        python = (sys.prefix, sys.base_prefix, PACKAGES, *sys.path)
        self._mounts = {path: path for path in (*_SYSTEM, *sorted(filter(None, python))) if Path(path).is_dir()}
        self._write("/etc/hosts", "127.0.0.1 localhost\n")
        self._write("/etc/nsswitch.conf", "hosts: files\n")
        self._write(
            "/opt/quorate/bin/quorate", f'#!/bin/sh\nPYTHONPATH="{PACKAGES}" exec "{sys.executable}" -m quorate "$@"\n'
        )
        (self.root / "tmp").mkdir()
        (self.root / "tmp").chmod(0o1777)
        command = self._build(service["build"]["target"] if "build" in service else service["image"].split("-")[-1])
        if "user" in service:
            self._user = f"{service['user']}:0"
        for volume in service.get("volumes", ()):
            source, inside = volume.split(":")[:2]
            outside = folder / "volumes" / source
            if not source.startswith(".") and not outside.exists():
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

    def _build(self, target: str) -> list[str]:
        """Carry out the target's instructions, and return its command."""
        words: dict[str, list[str]] = {"ENTRYPOINT": []}
        for instruction, rest in _instructions(target):
            # A command that changes /usr is skipped, because that directory is this machine's.
            if instruction == "RUN" and not re.search(r"apt-get| /usr/", rest):
                subprocess.run(self._inside(["sh", "-c", rest]), check=True)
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
        return [*words["ENTRYPOINT"], *words["CMD"]]

    def _inside(self, command: list[str]) -> list[str]:
        """Return the command that runs ``command`` in the container. Its mounts are visible only there."""
        steps = [["hostname", self.name]]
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
        if check := self.service.get("healthcheck"):
            done = self.run(*check["test"][1:], "--wait", str(TIMEOUT_S))
            assert done.returncode == 0, done.stdout + done.stderr + self.process.output()

    def start(self) -> None:
        """Start the server, and wait until it has left root and has a socket in the state LISTEN (0A)."""
        self.process.start()

        def listening() -> bool:
            assert self.process.alive, self.process.output()
            network = Path(f"/proc/{self.process.pid}/net")
            return self.user_id() != 0 and any(" 0A " in table.read_text() for table in network.glob("tcp*"))

        wait_until(listening, TIMEOUT_S, f"{self.name} listens")


@contextmanager
def compose_up(file: Path, folder: Path) -> Iterator[list[Container]]:
    """Start the services in order. As in Docker's DNS, a service's name resolves only once it has started."""
    services = yaml.safe_load(file.read_text())["services"]
    containers: list[Container] = []
    with network_or_skip(len(services)) as network:
        try:
            for index, (name, service) in enumerate(services.items()):
                containers.append(Container(folder, name, service, network.host(index), network.prefix(index)))
            for container in containers:
                for other in containers:
                    with (other.root / "etc" / "hosts").open("a") as hosts:
                        hosts.write(f"{container.host} {container.name}\n")
                container.start()
            for container in containers:
                container.wait_until_healthy()
            yield containers
        finally:
            for container in containers:
                container.process.kill()
                sys.stderr.write(f"--- {container.name}\n{container.process.output()[-3000:]}")
