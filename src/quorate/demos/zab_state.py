"""Shows the messages of the Zab demo, and the state of the members, from their trace events."""

from quorate.demos.narration import Demo
from quorate.demos.replica_log import ReplicaLog
from quorate.demos.server_trace import Traced
from quorate.servers.consensus.zab.messages import epoch_of
from quorate.testing import Service

MESSAGES = {
    "Service": "REQUEST: passes the write on to the leader",
    "Proposals": "PROPOSAL: store {zxid:#x} {path}",
    "Acks": "ACK: {zxid:#x} is on my disk",
    "Commits": "COMMIT: a majority has {zxid:#x}, so apply it",
    "Notification": "Vote: for member {leader}, whose last zxid is {zxid:#x}",
    "LeaderInfo": "LEADERINFO: I propose epoch {epoch}",
    "AckEpoch": "ACKEPOCH: agreed; my last zxid is {zxid:#x}",
    "Trunc": "TRUNC: discard all after {zxid:#x}",
    "Snap": "SNAP: here is all the data, as of {zxid:#x}",
    "UpToDate": "UPTODATE: you may serve clients",
}
"""The text of each type of message."""


class ZabState:
    """Reports each member's role, epoch and log. A log shows the writes of paths, without those of sessions.

    Attributes:
        paths: The path that each of the demo's writes creates, by its zxid.
    """

    def __init__(self, demo: Demo, ensemble: Service, zxid: int) -> None:
        self._demo = demo
        self.paths: dict[int, str] = {}
        self._logs = {member.name: ReplicaLog("#x") for member in ensemble}
        for member in ensemble:
            self.serves(member.name, member == ensemble.leader, epoch_of(zxid))

    def serves(self, name: str, leads: bool, epoch: int) -> None:
        role = "leader" if leads else "follower"
        self._demo.node(name, role=role, leads=leads, status="up", facts={"epoch": epoch, "vote": None})
        self._show_log(name)

    def show_message(self, message: Traced, lost: bool = False) -> None:
        name, fields = message.event.name, message.event.fields
        sender, receiver = message.sender, message.receiver
        zxid = fields.get("zxid", 0)
        path = self.paths.get(zxid, "")
        self._demo.message(sender, receiver, MESSAGES[name], lost=lost, at=message.at, path=path, **fields)
        match name:
            case "Proposals":
                for member in [sender] if lost else [sender, receiver]:
                    self._logs[member].entries[zxid] = path
            case "Commits":
                self._logs[sender].committed = self._logs[receiver].committed = zxid
            case "Trunc" | "Snap":
                self._logs[receiver].update(self._logs[sender].entries)
            case "Notification":
                self._demo.node(sender, role="looking", facts={"vote": f"zookeeper/{fields['leader']}"})
        self._show_log(sender)
        self._show_log(receiver)

    def _show_log(self, name: str) -> None:
        self._demo.node(name, log=self._logs[name].ranges(), marker="commit point")
