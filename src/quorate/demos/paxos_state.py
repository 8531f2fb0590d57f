"""Reads the state of the Paxos demo's members from their journals, their status API and their debug logs."""

import re
from pathlib import Path

from quorate.demos.narration import Demo
from quorate.demos.probes import get, opened
from quorate.demos.replica_log import ReplicaLog, read_live
from quorate.servers.consensus.paxos.journal import Journal
from quorate.servers.consensus.paxos.message_format import format_ballot
from quorate.servers.consensus.paxos.messages import Kind, PaxosEntry
from quorate.servers.kv.protocol.admin_paths import STATUS
from quorate.servers.kv.protocol.commands import batch_of
from quorate.testing import Service

_SENT = re.compile(r"to member \d: (?P<kind>Prepare|Promise|Accept|AcceptSync|Accepted) ballot (?P<ballot>[\d.]+)")
_SENDERS = {"Prepare": "candidate", "Accept": "leader", "AcceptSync": "leader"}


class PaxosState:
    """Reports each member's role, ballot, log and commit point."""

    def __init__(self, demo: Demo, store: Service) -> None:
        self._demo, self._store = demo, store
        self._folders = {member.name: str(Path(member.log).with_name("data")) for member in store}
        self._logs = {name: ReplicaLog() for name in self._folders}
        self._seen: set[tuple[str, str, str]] = set()
        self._won_ballots: set[str] = set()

    def show(self) -> None:
        """Report the current state of all members."""
        for member in self._store:
            status = get(member, STATUS)
            self._read(member.name)
            self._logs[member.name].committed = status["applied"]
            self._report(member.name, "leader" if status["leading"] else "follower", format_ballot(status["ballot"]))

    def observe(self, name: str, line: str) -> None:
        """Report the state that a member had when it wrote this line of its debug log."""
        if "no leader" in line:
            self._demo.node(name, role="follower", leads=False)
        if not (sent := _SENT.search(line)):
            return
        last = re.search(r"(?:last |index (?:\d+\.\.)?)(\d+)", line)
        if last and sent["kind"].startswith("Accept") and (name, sent["ballot"], last[1]) not in self._seen:
            self._seen.add((name, sent["ballot"], last[1]))
            self._read(name, int(last[1]))
        if decided := re.search(r"decided (\d+)", line):
            self._logs[name].committed = max(self._logs[name].committed, int(decided[1]))
        # A leader also sends Prepare, to a member that has missed its election.
        has_won = sent["kind"] == "Prepare" and sent["ballot"] in self._won_ballots
        self._report(name, "leader" if has_won else _SENDERS.get(sent["kind"], "follower"), sent["ballot"])

    def _read(self, name: str, last: int | None = None) -> None:
        with opened(self._folders[name]) as disk:
            journal, _ = read_live(self._demo, lambda: Journal(disk).recover())
        self._logs[name].update(dict(enumerate(map(_label, journal.entries), journal.start + 1)), last)

    def _report(self, name: str, role: str, ballot: str) -> None:
        if role == "leader":
            self._won_ballots.add(ballot)
        log = self._logs[name].ranges()
        self._demo.node(
            name, role=role, leads=role == "leader", facts={"ballot": ballot}, log=log, marker="commit point"
        )


def _label(entry: PaxosEntry) -> str:
    """Return the write in an entry, or "" for the store's own entries. All tickets share one label."""
    for command in batch_of(entry.payload) if entry.kind == Kind.COMMAND else ():
        if isinstance(put := command[-1], tuple):
            return "ticket/*" if put[0].startswith(b"ticket/") else f"{put[0].decode()}={put[1].decode()}"
    return ""
