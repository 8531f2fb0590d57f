"""Reads the sessions and watches of the registry demo from its znodes, and from ZooKeeper's ``cons`` and ``mntr``."""

import re

from quorate.common.extras import importing
from quorate.demos.narration import Demo
from quorate.demos.probes import send_word
from quorate.testing import Service

with importing("demo", "this demo"):
    from kazoo.client import KazooClient


class RegistryState:
    """Reports each instance's session, each member's znodes and watches, and each client's view."""

    def __init__(self, demo: Demo, ensemble: Service, zk: KazooClient, path: str) -> None:
        self._demo, self._zk, self._path = demo, zk, path
        self._addresses = {member.name: member.address for member in ensemble}
        self._sessions: dict[str, int] = {}

    def show_sessions(self, listed: list[str]) -> None:
        """Report the instances that have joined or left the list of znodes."""
        demo = self._demo
        for name in sorted(self._sessions.keys() - listed):
            demo.event(name, "its session {session:#x} has expired, with its znode", session=self._sessions.pop(name))
            demo.node(name, facts={"session": "expired"})
        for name in sorted(listed - self._sessions.keys()):
            if stat := self._zk.retry(self._zk.exists, f"{self._path}/{name}"):
                session = self._sessions[name] = stat.ephemeralOwner
                if server := self._server_of(session):
                    demo.message(name, server, "create: an ephemeral znode, in session {session:#x}", session=session)
                demo.node(name, role="instance", facts={"session": hex(session)})
        self.show_members()

    def show_members(self) -> None:
        for name, address in self._addresses.items():
            if found := dict(re.findall(r"zk_(\w+)\t(.*)", send_word(address, b"mntr"))):
                facts = {"ephemeral znodes": found.get("ephemerals_count"), "watches": found.get("watch_count")}
                role = found.get("server_state")
                self._demo.node(name, role=role, leads=role == "leader", facts=facts)

    def show_read(self, client: str, listed: list[str]) -> None:
        """Report that a client has got this list through the demo's own session."""
        server = self._demo.wait_for(lambda: (own := self._zk.client_id) and self._server_of(own[0]), "a node's state")
        self._demo.message(server, client, "getChildren: the instances are {names}", names=", ".join(listed))
        self._demo.node(client, facts={"view": ", ".join(listed)})

    def _server_of(self, session: int) -> str:
        """Return the member to which a session is connected, or ""."""
        return next(
            (name for name, at in self._addresses.items() if f"sid={session:#x}," in send_word(at, b"cons")), ""
        )
