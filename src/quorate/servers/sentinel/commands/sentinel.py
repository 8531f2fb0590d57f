"""The handlers of SENTINEL (``sentinelCommand`` in Redis), including Valkey's aliases.

These handlers check the syntax of the arguments, and the monitor checks their meaning.
"""

import re

from quorate.servers.sentinel.commands import replies, sentinel_set
from quorate.servers.sentinel.monitor.health import NO_LEADER, NO_QUORUM, quorum_blocker, usable_sentinels
from quorate.servers.sentinel.monitor.instances import Instance, Master, age_ms
from quorate.servers.sentinel.monitor.monitor import NOT_STRICT
from quorate.servers.sentinel.monitor.services import CRASH_AFTER_ELECTION, CRASH_AFTER_PROMOTION
from quorate.servers.sentinel.protocol.resp import (
    NULL_ARRAY,
    CommandError,
    ReplyError,
    Value,
    parse_integer,
    to_bulk,
    to_text,
)
from quorate.servers.sentinel.server.command_table import COMMANDS
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import NOT_AN_INTEGER, CommandResult, DeferredReply

_FAILURES = {"crash-after-election": CRASH_AFTER_ELECTION, "crash-after-promotion": CRASH_AFTER_PROMOTION}
_CONTROL_CHARACTER = re.compile(rb"[\x00-\x1f\x7f]")
_CONFIG_USAGE = ReplyError(
    "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> [<param> <value> ...] are "
    "supported."
)


def named_master(client: Client, name: bytes) -> Master:
    """Return the master that a command names. Raise CommandError if it is unknown."""
    found = client.server.monitor.masters.get(to_text(name))
    if found is None:
        raise CommandError("ERR No such master with that name")
    return found


def _describe_instance(client: Client, one: Instance) -> Value:
    return replies.instance(one, client.server.config, client.server.env.now())


# ---- Queries


def masters(client: Client, arguments: list[bytes]) -> CommandResult:
    return [_describe_instance(client, master) for master in client.server.monitor.masters.values()]


def master(client: Client, arguments: list[bytes]) -> CommandResult:
    return _describe_instance(client, named_master(client, arguments[0]))


def replicas(client: Client, arguments: list[bytes]) -> CommandResult:
    found = named_master(client, arguments[0])
    shown = [replica for replica in found.replicas.values() if replica.replica_report.announced and not replica.foreign]
    return [_describe_instance(client, replica) for replica in shown]


def sentinels(client: Client, arguments: list[bytes]) -> CommandResult:
    found = named_master(client, arguments[0])
    return [_describe_instance(client, one) for one in found.sentinels.values()]


def master_address(client: Client, arguments: list[bytes]) -> CommandResult:
    found = client.server.monitor.master_address(to_text(arguments[0]))
    return NULL_ARRAY if found is None else replies.address(found, client.server.config)


def my_id(client: Client, arguments: list[bytes]) -> CommandResult:
    return to_bulk(client.server.config.my_id)


def info_cache(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL INFO-CACHE. The reply alternates names and lists, and is an array even in RESP3."""
    now = client.server.env.now()
    cached: list[Value] = []
    for name in dict.fromkeys(arguments):
        found = client.server.monitor.masters.get(to_text(name))
        if found is not None:
            instances: list[Instance] = [found, *found.replicas.values()]
            known: list[Value] = [
                [age_ms(now, one.info_at), to_bulk(one.info) if one.info else None] for one in instances
            ]
            cached += [name, known]
    return cached


def check_quorum(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL CKQUORUM. In the default mode, it checks only the number of sentinels, as in Redis."""
    found = named_master(client, arguments[0])
    usable = f"{usable_sentinels(found)} usable Sentinels."
    if missing := quorum_blocker(found):
        return ReplyError(f"NOQUORUM {usable} {missing.reason}")
    text = f"OK {usable} Quorum and failover authorization can be reached"
    if not found.config.strict:
        return text
    state = client.server.monitor.health(found)
    in_sync = f"In-sync set: {' '.join(state.in_sync) or 'none'}"
    if state.blocker is None:
        return f"{text}. {in_sync}"
    code = "NOQUORUM" if state.blocker.cause in (NO_QUORUM, NO_LEADER) else "NOFAILOVER"
    return ReplyError(f"{code} {usable} No failover is possible: {state.blocker.reason}. {in_sync}")


def health(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL HEALTH, for the named masters or for all."""
    found = [named_master(client, name) for name in dict.fromkeys(arguments)] or client.server.monitor.masters.values()
    return [client.server.monitor.health(one).reply() for one in found]


def pending_scripts(client: Client, arguments: list[bytes]) -> CommandResult:
    scripts = client.server.process.scripts
    return (
        []
        if scripts is None
        else [{to_bulk(name): _shown(value) for name, value in job.items()} for job in scripts.pending()]
    )


def _shown(value: object) -> Value:
    return [to_bulk(word) for word in value] if isinstance(value, list) else to_bulk(value)


def is_master_down(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL IS-MASTER-DOWN-BY-ADDR. If it is a vote request, the vote is saved before the reply."""
    port, epoch = parse_integer(arguments[1]), parse_integer(arguments[2])
    if port is None or epoch is None:
        return NOT_AN_INTEGER
    deferred = DeferredReply()

    def on_reply(down: int, leader: str, leader_epoch: int) -> None:
        deferred([int(down), to_bulk(leader), leader_epoch])

    client.server.monitor.is_master_down(to_text(arguments[0]), port, epoch, to_text(arguments[3]), on_reply)
    return deferred


# ---- Actions


def _check_characters(arguments: list[bytes], command: str) -> None:
    """Refuse control characters in values that are saved and logged, as Valkey 9.1.2 and Redis 8.8 do."""
    for index, word in enumerate(arguments, 2):
        if _CONTROL_CHARACTER.search(word):
            raise CommandError(
                f"ERR Invalid argument at index {index} for SENTINEL {command}: control characters are not allowed"
            )


def monitor(client: Client, arguments: list[bytes]) -> CommandResult:
    _check_characters(arguments, "MONITOR")
    name, host, port, quorum = arguments
    votes = parse_integer(quorum)
    if votes is None:
        return ReplyError("ERR Invalid quorum")
    number = parse_integer(port)
    if number is None:
        return ReplyError("ERR Invalid port")
    if votes <= 0:
        return ReplyError("ERR Quorum must be 1 or greater.")
    deferred = DeferredReply()
    client.server.monitor.monitor(to_text(name), to_text(host), number, votes, deferred.outcome)
    return deferred


def remove(client: Client, arguments: list[bytes]) -> CommandResult:
    found = named_master(client, arguments[0])
    deferred = DeferredReply()
    client.server.monitor.remove(found.name, deferred.outcome)
    return deferred


def reset(client: Client, arguments: list[bytes]) -> CommandResult:
    deferred = DeferredReply()
    client.server.monitor.reset(to_text(arguments[0]), deferred)
    return deferred


def set_options(client: Client, arguments: list[bytes]) -> CommandResult:
    found = named_master(client, arguments[0])
    _check_characters(arguments, "SET")
    deferred = DeferredReply()
    options = [to_text(word) for word in arguments[1:]]
    sentinel_set.set_options(client.server.monitor, found, options, deferred.outcome)
    return deferred


def failover(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL FAILOVER. ``COORDINATED`` is Valkey's option for a lossless switchover."""
    coordinated = len(arguments) == 2 and arguments[1].lower() == b"coordinated"
    if len(arguments) > 1 and not coordinated:
        return ReplyError("ERR wrong number of arguments for 'sentinel|failover' command")
    found = named_master(client, arguments[0])
    if strict := client.server.monitor.strict(found):
        deferred = DeferredReply()
        strict.failover(coordinated, not _is_sentinel(client), deferred.outcome)
        return deferred
    client.server.monitor.failover(found, coordinated)
    return "OK"


def _is_sentinel(client: Client) -> bool:
    """Return whether the client is another sentinel's link, whose commands must not be forwarded a second time."""
    return client.name.startswith(b"sentinel-") and client.name.endswith(b"-cmd")


def recover(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SENTINEL RECOVER, which makes a server the strict master even if it lacks acknowledged writes."""
    found, port = named_master(client, arguments[0]), parse_integer(arguments[2])
    if port is None or not 0 < port <= 65535:
        return ReplyError("ERR Invalid port")
    strict = client.server.monitor.strict(found)
    if strict is None:
        return NOT_STRICT
    deferred = DeferredReply()
    strict.recover(to_text(arguments[1]), port, not _is_sentinel(client), deferred.outcome)
    return deferred


def add_replica(client: Client, arguments: list[bytes]) -> CommandResult:
    found, port = named_master(client, arguments[0]), parse_integer(arguments[2])
    if port is None or not 0 < port <= 65535:
        return ReplyError("ERR Invalid port")
    deferred = DeferredReply()
    client.server.monitor.add_replica(found, to_text(arguments[1]), port, deferred.outcome)
    return deferred


def flush_config(client: Client, arguments: list[bytes]) -> CommandResult:
    deferred = DeferredReply()
    client.server.monitor.flush_config(deferred.outcome)
    return deferred


def config(client: Client, arguments: list[bytes]) -> CommandResult:
    action, *words = map(to_text, arguments)
    if action.lower() == "get" and words:
        found = sentinel_set.config_get(client.server.monitor, words)
        return {to_bulk(name): to_bulk(value) for name, value in found.items()}
    if action.lower() == "set" and len(words) >= 2:
        _check_characters(arguments, "CONFIG SET")
        deferred = DeferredReply()
        sentinel_set.config_set(client.server.monitor, words, deferred.outcome)
        return deferred
    return _CONFIG_USAGE


def debug(client: Client, arguments: list[bytes]) -> CommandResult:
    if not arguments:
        parameters = client.server.monitor.parameters.as_dict()
        return {to_bulk(name): b"%d" % value for name, value in parameters.items()}
    client.server.monitor.set_debug_parameters([to_text(word) for word in arguments])
    return "OK"


def simulate_failure(client: Client, arguments: list[bytes]) -> CommandResult:
    client.server.monitor.simulated_failure.flags = 0
    for word in arguments:
        name = to_text(word).lower()
        if name == "help":
            return [to_bulk(failure_name) for failure_name in _FAILURES]
        if name not in _FAILURES:
            return ReplyError("ERR Unknown failure simulation specified")
        client.server.monitor.simulated_failure.flags |= _FAILURES[name]
    return "OK"


def show_help(client: Client, arguments: list[bytes]) -> Value:
    return COMMANDS["sentinel"].help()


HANDLERS = {
    "sentinel|add-replica": add_replica,
    "sentinel|ckquorum": check_quorum,
    "sentinel|config": config,
    "sentinel|debug": debug,
    "sentinel|failover": failover,
    "sentinel|flushconfig": flush_config,
    "sentinel|get-master-addr-by-name": master_address,
    "sentinel|get-primary-addr-by-name": master_address,
    "sentinel|health": health,
    "sentinel|help": show_help,
    "sentinel|info-cache": info_cache,
    "sentinel|is-master-down-by-addr": is_master_down,
    "sentinel|is-primary-down-by-addr": is_master_down,
    "sentinel|master": master,
    "sentinel|masters": masters,
    "sentinel|monitor": monitor,
    "sentinel|myid": my_id,
    "sentinel|pending-scripts": pending_scripts,
    "sentinel|primaries": masters,
    "sentinel|primary": master,
    "sentinel|recover": recover,
    "sentinel|remove": remove,
    "sentinel|replicas": replicas,
    "sentinel|reset": reset,
    "sentinel|sentinels": sentinels,
    "sentinel|set": set_options,
    "sentinel|simulate-failure": simulate_failure,
    "sentinel|slaves": replicas,
}
