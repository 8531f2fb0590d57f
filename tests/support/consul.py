"""Runs one real Consul server in a test's folder. The version is 1.8.7, the last that Debian packaged."""

import json
import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType, TracebackType

from tests.support.processes import ROOT, free_ports

PROGRAM = ROOT / ".deps" / "consul" / "usr" / "bin" / "consul"
TIMEOUT = 60.0
SESSION_TTL_MIN = "1s"


def program() -> str:
    return str(PROGRAM) if os.access(PROGRAM, os.X_OK) else shutil.which("consul") or ""


def why_no_consul() -> str:
    return "" if program() else "Consul is not installed"


class Consul:
    """A Consul server process.

    Args:
        folder: a new folder for the configuration, data and log.
        host: the address to listen on.
        prefix: the command prefix that enters the host's network namespace.
        settings: additional settings for the configuration file.
        token: the ACL token for the readiness check.
    """

    def __init__(
        self,
        folder: Path,
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
        settings: Mapping[str, object] = MappingProxyType({}),
        token: str = "",
    ) -> None:
        folder.mkdir()
        http, dns, lan, server, grpc = free_ports(5)
        self.http = f"{host}:{http}"
        self._headers = {"X-Consul-Token": token} if token else {}
        self.dns = dns
        configuration = {
            "server": True,
            "bootstrap": True,
            "bind_addr": host,
            "client_addr": host,
            "disable_update_check": True,
            "data_dir": str(folder / "data"),
            "node_name": "node-1",
            "ports": {"http": http, "dns": dns, "serf_lan": lan, "serf_wan": -1, "server": server, "grpc": grpc},
            "performance": {"raft_multiplier": 1},
            "log_level": "warn",
            # A short minimum lets tests see sessions expire.
            "session_ttl_min": SESSION_TTL_MIN,
            **settings,
        }
        file = folder / "consul.json"
        file.write_text(json.dumps(configuration))
        self._log = folder / "log"
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(
                [*prefix, program(), "agent", f"-config-file={file}"], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    def __enter__(self) -> "Consul":
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                # Consul accepts writes once it has a leader, and sessions once its node is in the catalog.
                request = urllib.request.Request(f"http://{self.http}/v1/catalog/nodes", headers=self._headers)
                with urllib.request.urlopen(request, timeout=5) as response:
                    if json.loads(response.read()):
                        return self
            except (OSError, urllib.error.HTTPError):
                if self._process.poll() is not None:
                    break
            if time.monotonic() > deadline:
                break
            time.sleep(0.05)
        self.close()
        raise AssertionError(f"Consul did not become ready: {self._log.read_text()[-2000:]}")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._process.terminate()
        try:
            self._process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
