"""Shows the messages of the Paxos demo, and the state of their senders, from the members' trace events."""

from collections.abc import Sequence

from quorate.demos.events import LogItem
from quorate.demos.narration import Demo
from quorate.demos.probes import get
from quorate.demos.server_trace import Traced, named
from quorate.servers.consensus.paxos.message_format import format_ballot
from quorate.servers.kv.protocol.admin_paths import STATUS
from quorate.testing import Service


class PaxosState:
    """Reports each member's role, ballot and log. A log shows the clients' writes, without the store's own entries.

    Attributes:
        writes: The label of each write, by its index.
    """

    def __init__(self, demo: Demo, store: Service) -> None:
        self._demo, self._store = demo, store
        self.writes: dict[int, str] = {}
        self._last = {member.name: 0 for member in store}
        for name in self._last:
            demo.node(name, role="follower", log=[], marker="chosen")

    def carried(self, message: Traced) -> list[str]:
        """Return the writes among a message's entries."""
        first, count = (message.event.fields.get(name, 0) for name in ("first", "entries"))
        return [label for index, label in self.writes.items() if first <= index < first + count]

    def show_election(self, events: Sequence[Traced], leader: str) -> list[str]:
        """Show phase 1 of the ballot that has won, and return the writes that the leader has learned in it."""
        ballot = next(each for each in named(events, "AcceptSync") if each.sender == leader).event.fields["ballot"]
        running = [member.name for member in self._store if member.pid]
        shown: dict[object, Traced] = {}
        for each in named(events, "Prepare", "Promise"):
            if each.event.fields["ballot"] == ballot and each.receiver in running:
                shown.setdefault((each.sender, each.receiver), each)
        self._demo.node(leader, role="candidate")
        for each in shown.values():
            self.show_message(each)
        return [write for each in shown.values() for write in self.carried(each)]

    def show_message(self, message: Traced, lost: bool = False) -> None:
        event, writes = message.event, ", ".join(self.carried(message))
        match event.name:
            case "Prepare":
                text = "Prepare {ballot}: promise to reject lower ballots"
            case "Promise" if writes:
                text = "Promise {ballot}: I promise, and I have accepted {listed}"
            case "Promise":
                text = "Promise {ballot}: I promise, and I have nothing newer than you"
            case "Accept":
                text = "Accept {ballot}: store {listed}"
            case _:
                text = "Accepted {ballot}: it is on my disk"
        ballot = format_ballot(event.fields["ballot"])
        self._demo.message(
            message.sender, message.receiver, text, lost=lost, at=message.at, ballot=ballot, listed=writes
        )
        self.show_sender(message)
        receiver = message.receiver
        if event.name == "Accept" and not lost:
            self._last[receiver] = self._last[message.sender]
            self._show_log(receiver, event.state["decided"])
        elif event.name == "Accepted":  # With the leader, one follower is a majority.
            self._show_log(receiver, event.state["last"])

    def show_sender(self, message: Traced) -> None:
        state = message.event.state
        self._last[message.sender] = state["last"]
        self._demo.node(message.sender, facts={"ballot": format_ballot(state["promised"])})
        self._show_log(message.sender, state["decided"])

    def show_chosen(self) -> None:
        """Report which entries each running member knows to be chosen."""
        for member in self._store:
            if member.pid:
                applied = get(member, STATUS)["applied"]
                self._last[member.name] = max(self._last[member.name], applied)
                self._show_log(member.name, applied)

    def _show_log(self, name: str, decided: int) -> None:
        held = {index: label for index, label in self.writes.items() if index <= self._last[name]}
        log = [LogItem(label, "committed" if index <= decided else "pending") for index, label in held.items()]
        self._demo.node(name, log=log)
