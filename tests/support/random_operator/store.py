"""The random operator's driver for the key-value store."""

import contextlib
import shutil
from collections.abc import Collection
from pathlib import Path

from tests.support import corruption
from tests.support.clock import time_option
from tests.support.random_operator.servers import ATTEMPT_S, Servers
from tests.support.random_operator.system import System

from quorate.clients.kv.sync import Client
from quorate.errors import QuorateError

_LINK_BYTES_PER_S = 1 << 20
_BALLAST = bytes(1 << 18)


class Store(Servers):
    """Members that have a snapshot, which takes more than a second to cross the links between them."""

    def __init__(self, root: Path, system: System, size: int = 3) -> None:
        super().__init__(root, system, size)

    def file(self, node: int) -> Path:
        return self.root / f"{node}.toml"

    def _addresses(self, node: int) -> dict[str, str]:
        peer = self.slow_address(node, "peer", _LINK_BYTES_PER_S)
        return {"peer": peer, "client": self.address(node), "http": self.address(node, "http")}

    def write_file(self, node: int) -> None:
        lines = ["[node]", f"id = {node}", f'data_dir = "{self.volume(node, "data")}"']
        lines += ["[kv]", 'cluster = "orders"', "snapshot_mib = 1", f'listen.peer = "{self.address(node, "peer")}"']
        for member in self.members:
            lines += ["[[kv.members]]", f"id = {member}"]
            lines += [f'{name} = "{address}"' for name, address in self._addresses(member).items()]
        self.file(node).write_text("\n".join([*lines, ""]))

    def command(self, node: int) -> list[str]:
        return ["quorate", "serve", str(self.file(node))]

    def found(self) -> None:
        self.configure()
        for node in self.members:
            self.execute("quorate", "format", "kv", self.file(node), "--new-cluster")
            self.launch(node)
        with Client([*map(self.address, self.members)], timeout=self.system.timeout_s) as client:
            for number in range(5):
                client.put(f"ballast/{number}", _BALLAST)

    def write(self, number: int) -> set[str]:
        item = f"item-{number:04}"
        with contextlib.suppress(QuorateError), Client([*map(self.address, self.members)], timeout=ATTEMPT_S) as client:
            client.put(item, b"")
            return {item}
        return set()

    def read(self, node: int, items: Collection[str]) -> dict[str, bool]:
        with contextlib.suppress(QuorateError), Client(self.address(node), timeout=ATTEMPT_S) as client:
            found = {item.key for item in client.list("item-")}
            return {item: item in found for item in items}
        return {}

    def grow(self, node: int) -> None:
        self.configure()
        self.execute("quorate", "format", "kv", self.file(node), "--join")
        self.start(node)
        options = [f"--{name}={address}" for name, address in self._addresses(node).items()]
        self.execute("quorate", "member", "add", str(node), "--file", self.file(self.members[0]), *options)

    def shrink(self, node: int) -> None:
        self.execute("quorate", "member", "remove", str(node), "--file", self.file(self.members[0]))
        self.stop(node)
        self.configure()

    def recover(self, survivor: int) -> None:
        backup = self.root / "survivor"
        corruption.copy(self.volume(survivor, "data"), backup)
        when = time_option()
        with self.system.links_closed():
            for node in self.members:
                if node != survivor:
                    self.execute("quorate", "rejoin", "kv", self.file(node))
                source = self.volume(node, "data") if node == survivor else backup
                self.execute("quorate", "restore", "kv", self.file(node), source, when)
        shutil.rmtree(backup)
