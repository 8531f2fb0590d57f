"""Reads the state of the Zab demo's members from their transaction logs, ``srvr`` and their debug logs."""

import re
from pathlib import Path

from quorate.demos.narration import Demo
from quorate.demos.probes import opened, send_word
from quorate.demos.replica_log import ReplicaLog, read_live
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, LogReader, log_files
from quorate.testing import Service

_PATHS = ("/orders/", "/orders", "/lost")
"""The paths that the demo writes. Its other transactions open and close sessions."""


class ZabState:
    """Reports each member's role, epoch, vote, log and commit point."""

    def __init__(self, demo: Demo, ensemble: Service) -> None:
        self._demo, self._ensemble = demo, ensemble
        self._folders = {member.name: Path(member.log).parent for member in ensemble}
        self._logs = {name: ReplicaLog("#x") for name in self._folders}

    def show(self) -> None:
        """Report the current state of the members that serve."""
        for member in self._ensemble:
            if found := re.search(r"Zxid: (\w+)\nMode: (\w+)", send_word(member.address, b"srvr")):
                self._logs[member.name].committed = int(found[1], 16)
                epoch = (self._folders[member.name] / FOLDER / "currentEpoch").read_text()
                self._serves(member.name, found[2] == "leader", int(epoch))
                self.show_log(member.name)

    def show_log(self, name: str, last: int | None = None) -> None:
        """Report a member's log, up to the zxid ``last``."""
        log = self._logs[name]
        if last not in log.entries:
            log.update(self.on_disk(name), last)
        self._demo.node(name, log=log.ranges(), marker="commit point")

    def observe(self, name: str, line: str) -> None:
        """Report the state that a member had when it wrote this line of its debug log."""
        if found := re.search(r": (PROPOSAL|ACK|COMMIT) (0x\w+)(\w{8})(?:\.\.(\w+))?", line):
            kind, epoch, first, last = found.groups()
            zxid = int(epoch, 16) << 32 | int(last or first, 16)
            if kind == "COMMIT":
                self._logs[name].committed = max(self._logs[name].committed, zxid)
            self.show_log(name, zxid)
        elif found := re.search(r"Notification LOOKING round \d+ vote (\d)", line):
            self._demo.node(name, role="looking", leads=False, status="up", facts={"vote": f"zookeeper/{found[1]}"})
        elif found := re.search(r"(LEADING|FOLLOWING), epoch (0x\w+)", line):
            self._serves(name, found[1] == "LEADING", int(found[2], 16))

    def on_disk(self, name: str) -> dict[int, str]:
        """Return the path that each transaction in a member's files writes, by its zxid."""
        with opened(str(self._folders[name])) as disk:
            entries = read_live(
                self._demo, lambda: [entry for _, path in log_files(disk) for entry in LogReader(disk, path)]
            )
        return {entry.zxid: next((path for path in _PATHS if path.encode() in entry.payload), "") for entry in entries}

    def _serves(self, name: str, leads: bool, epoch: int) -> None:
        role = "leader" if leads else "follower"
        self._demo.node(name, role=role, leads=leads, status="up", facts={"epoch": epoch, "vote": None})
