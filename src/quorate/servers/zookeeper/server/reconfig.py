"""Checks a reconfig request on the leader, and computes the new configuration.

The order of the checks and their codes are Apache's (PrepRequestProcessor.pRequest2Txn). The reason for a refusal is
logged, because the protocol returns only the code. The ACL is checked last, so the work here must be small for any
request.
"""

import logging
from collections import Counter
from typing import NoReturn

from quorate.common import properties
from quorate.common.address import is_loopback
from quorate.errors import ConfigError
from quorate.servers.consensus.zab.configuration import (
    TEXT_MAX,
    Address,
    Configuration,
    ConfigurationBuilder,
    ServerSpec,
    parse,
)
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.servers.zookeeper.protocol.requests import ReconfigRequest, RequestError

log = logging.getLogger(__name__)

ANY_VERSION = -1


class Reconfigurer:
    """The reconfig requests of one member. ``peer`` is None for a standalone server."""

    def __init__(self, config: MemberConfig, peer: Peer | None) -> None:
        self._config = config
        self._peer = peer

    def prepare(self, request: ReconfigRequest, zxid: int) -> Configuration:
        """Return the configuration that a transaction with this zxid would create. Raises RequestError."""
        peer = self._peer
        if not self._config.reconfig_enabled:
            _refuse(Code.RECONFIG_DISABLED, "reconfigEnabled is false")
        if peer is None or peer.leader is None:
            _refuse(Code.UNIMPLEMENTED, "this server is standalone, expected standaloneEnabled=false")
        active = peer.replica.active
        if peer.replica.pending is not None:
            _refuse(Code.RECONFIG_IN_PROGRESS, f"the change to {peer.replica.pending} is not committed yet")
        if request.version not in (ANY_VERSION, active.version):
            _refuse(Code.BAD_VERSION, f"it expects version={request.version:x}, but the ensemble has {active}")
        if any(len(text or "") > TEXT_MAX for text in (request.joining, request.leaving, request.members)):
            _refuse(Code.BAD_ARGUMENTS, f"a list is too long, expected at most {TEXT_MAX} characters")
        try:
            builder = _incremental(active, request) if request.members is None else self._bulk(request.members)
            builder.version = zxid
            new = parse(builder.build().text)  # Parse the text again, to get exactly what other members will read.
        except (ValueError, ConfigError) as error:
            _refuse(Code.BAD_ARGUMENTS, str(error))
        if not self._config.multi_address and any(server.alternatives for server in new.servers):
            _refuse(Code.BAD_ARGUMENTS, "a server has several addresses, but multiAddress.enabled is false")
        if self._config.standalone_enabled and len(new.participants) < 2:
            _refuse(Code.BAD_ARGUMENTS, "it leaves one participant, expected two, or standaloneEnabled=false")
        if not peer.leader.in_sync(new):
            _refuse(Code.NEW_CONFIG_NO_QUORUM, f"the members that follow this leader are not a quorum of {new}")
        return new

    def _bulk(self, members: str) -> ConfigurationBuilder:
        builder = ConfigurationBuilder()
        for key, value, _ in properties.parse(members.replace(",", "\n"), "newMembers"):
            if key.startswith(("server.", "group.", "weight.")):
                _number(key.partition(".")[2])
            builder.add(key, value)
        built = builder.build()
        # These cases give MARSHALLING_ERROR because Apache reports them through an exception that it does not expect.
        if not built.participants and (built.servers or not self._config.standalone_enabled):
            _refuse(Code.MARSHALLING_ERROR, "newMembers has no participant")
        if self._config.standalone_enabled and len(built.participants) == 1 and len(built.servers) > 1:
            _refuse(Code.MARSHALLING_ERROR, "observers require more than one participant, or standaloneEnabled=false")
        return builder


def _incremental(active: Configuration, request: ReconfigRequest) -> ConfigurationBuilder:
    if active.groups:
        raise ValueError("the ensemble has groups, so only newMembers can change it")
    builder = ConfigurationBuilder(active.servers)
    for leaving in _items(request.leaving):
        builder.servers.pop(_number(leaving), None)
    taken = Counter([address for server in builder.servers.values() for address in _exclusive_addresses(server)])
    for joining in _items(request.joining):
        key, _, value = joining.partition("=")
        if not value or "=" in value:
            raise ValueError(f"the joining server is {joining!r}, expected server.N=host:port:port;clientPort")
        sid = _number(key.strip().rpartition(".")[2])
        if sid in builder.servers:
            taken.subtract(_exclusive_addresses(builder.servers[sid]))
        builder.add(f"server.{sid}", value.strip())
        server = builder.servers[sid]
        if server.client is None and server.secure is None:
            raise ValueError(f"server.{sid} is {value!r}, expected a client port after a semicolon")
        addresses = _exclusive_addresses(server)
        if shared := [address for address in addresses if taken[address]]:
            raise ValueError(f"server.{sid} has the address {min(shared)}, which another server has too")
        taken.update(addresses)
    return builder


def _items(text: str | None) -> list[str]:
    return [item.strip() for item in (text or "").split(",") if item.strip()]


def _number(text: str) -> int:
    sid = properties.parse_int(text)
    if sid is None:
        _refuse(Code.MARSHALLING_ERROR, f"{text!r} is not a server's number")
    return sid


def _exclusive_addresses(server: ServerSpec) -> set[Address]:
    """Return the addresses that no other server may have: all except wildcard and loopback addresses."""
    addresses = (*server.quorum_addresses, *server.election_addresses, server.client, server.secure)
    return {one for one in addresses if one is not None and one.bind_host and not is_loopback(one.host)}


def _refuse(code: Code, reason: str) -> NoReturn:
    log.warning("a reconfig is refused (%s): %.500s", code.name, reason)
    raise RequestError(code)
