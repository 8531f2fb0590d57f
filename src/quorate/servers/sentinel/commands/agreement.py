"""The handlers of the SENTINEL subcommands for the voters of strict masters. Redis Sentinel has none of them.

The *voters* are the sentinels that agree on a strict master's state through Paxos (``monitor.agreement``).
"""

from quorate.servers.sentinel.commands.sentinel import named_master
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError, Value, to_text
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import CommandResult, DeferredReply


def _bulks(texts: list[str]) -> list[Value]:
    return [text.encode("utf-8", "surrogateescape") for text in texts]


def _agreement(client: Client, name: bytes) -> Agreement:
    agreement = client.server.monitor.agreements.by_master.get(named_master(client, name))
    if agreement is None:
        raise CommandError("ERR This master is not in strict mode")
    return agreement


def paxos(client: Client, arguments: list[bytes]) -> CommandResult:
    sender, *words = arguments
    if len(words) % 2:
        return ReplyError("ERR wrong number of arguments for 'sentinel|paxos' command")
    return client.server.monitor.agreements.receive(
        to_text(sender), zip(map(to_text, words[::2]), words[1::2], strict=True)
    )


def voters(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL VOTERS. The reply is this sentinel's view."""
    agreement = _agreement(client, arguments[0])
    replica = agreement.replica
    members = () if replica is None else replica.log.members
    unreachable = [one for one in members if replica and one != replica.voter and not replica.peer.reaches(one.sid)]
    group, leader, problem = _bulks([agreement.group, agreement.leader, agreement.problem() or ""])
    return {
        b"group": group,
        b"leader": leader,
        b"version": agreement.version,
        b"voters": _bulks(sorted(one.addresses["id"] for one in members)),
        b"unreachable": _bulks(sorted(one.addresses["id"] for one in unreachable)),
        b"excluded": _bulks(agreement.peer_errors()),
        b"problem": problem,
    }


def reset_voters(client: Client, arguments: list[bytes]) -> CommandResult:
    agreement = _agreement(client, arguments[0])
    monitor = client.server.monitor
    monitor.agreements.reset_voters(agreement.master)
    deferred = DeferredReply()
    monitor.flush_config(deferred.outcome)
    return deferred


HANDLERS = {"sentinel|paxos": paxos, "sentinel|reset-voters": reset_voters, "sentinel|voters": voters}
