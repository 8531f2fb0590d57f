"""Stores a member's configurations in Apache's files (QuorumPeerConfig.writeDynamicConfig and editStaticConfig).

A *configuration* is the ensemble's member list. The *active* one is in effect, and the *pending* one belongs to an
unfinished reconfig.

Next to ``zoo.cfg``, each active configuration gets a file ``zoo.cfg.dynamic.<version>``, and ``dynamicConfigFile`` in
``zoo.cfg`` names the newest. The pending one is ``zoo.cfg.dynamic.next``. The first rewrite keeps the original as
``zoo.cfg.bak``.

If there is no ``zoo.cfg`` that can be rewritten, the two configurations are ``quorate.dynamic`` and
``quorate.dynamic.next`` in ``dataDir``. In that case, Apache would forget the change at its next start.

Each file is replaced atomically, and is durable before the next one is written. So a crash leaves either the old or the
new active configuration, and never drops a pending one before the new active one is in place.
"""

import os
import re
from typing import Final

from quorate.common import properties
from quorate.common.disk import Disk, Done, Operation, Remove, Rename, Sync, Write
from quorate.servers.consensus.zab.configuration import Configuration, ServerSpec
from quorate.servers.zookeeper.config.member_config import MemberConfig

NEXT_SUFFIX: Final = ".dynamic.next"
FALLBACK: Final = "quorate"
"""The name prefix of the two dynamic files in ``dataDir``, which are used if ``zoo.cfg`` cannot be rewritten."""
FALLBACK_ACTIVE: Final = f"{FALLBACK}.dynamic"
FALLBACK_GIVEN: Final = f"{FALLBACK}.given"
"""The file with the member list that was configured at the last start.

It lets the next start distinguish an edited list from one that is only out of date.
"""
UNLISTED_KEY: Final = "unlistedServer"
"""The zoo.cfg key that stores this member's own ``server.N`` line while the member list omits it.

Apache ignores the key, and cannot restart in that state.
"""

_MOVED: Final = ("server.", "group.", "weight.")
_REPLACED: Final = ("dynamicConfigFile", "peerType", "version", UNLISTED_KEY)


class DynamicFiles:
    """The files that hold one member's active and pending configuration."""

    def __init__(self, disk: Disk, config: MemberConfig, path: str | None) -> None:
        """Create the writer.

        Args:
            disk: The directory of ``path``, or ``dataDir`` if ``path`` is None.
            config: The configuration that the member started with.
            path: The absolute path of ``zoo.cfg``, or None if it cannot be rewritten.
        """
        self._disk = disk
        self._path = path
        self._name = FALLBACK if path is None else os.path.basename(path)
        self._stored = config.ensemble
        self._ports = {"clientPort": config.client_address, "secureClientPort": config.secure_address}
        """The client addresses in use, by their key in zoo.cfg."""
        self._has_tls = config.secure is not None

    def settle(self, done: Done) -> None:
        """Call ``done`` when the files that the member has started with are durable.

        A killed process may have left its last rename or removal only in the page cache.
        """
        self._disk.submit([Sync("")], done)

    def record_given(self, configured: Configuration, done: Done) -> None:
        """Store the configured member list if zoo.cfg cannot be rewritten. In either case, call ``done``."""
        self._disk.submit(_replace(FALLBACK_GIVEN, _sorted_lines(configured, True)) if self._path is None else [], done)

    def store(self, active: Configuration, pending: Configuration | None, myself: ServerSpec, done: Done) -> None:
        """Store both configurations, and call ``done`` when they are durable.

        ``myself`` is this member's most recent ``server.N`` line.

        Raises:
            StorageError: zoo.cfg cannot be read.
            ConfigError: zoo.cfg is no longer a properties file.
        """
        operations: list[Operation] = []
        if active != self._stored:
            self._stored = active
            operations += self._activate(active, myself)
        if pending is None:
            operations += [Remove(self._name + NEXT_SUFFIX), Sync("")]
        else:
            operations += _replace(self._name + NEXT_SUFFIX, _sorted_lines(pending, versioned=True))
        self._disk.submit(operations, done)

    def _activate(self, active: Configuration, myself: ServerSpec) -> list[Operation]:
        if self._path is None:
            return _replace(FALLBACK_ACTIVE, _sorted_lines(active, versioned=True))
        suffix = f".dynamic.{active.version:x}"
        operations = _replace(self._name + suffix, _sorted_lines(active, versioned=False))
        # Read zoo.cfg again, to keep the edits that an operator has made for the next start.
        original = self._disk.read(self._name)
        settings = {
            key: value for key, value, _ in properties.parse(properties.decode(original, self._path), self._path)
        }
        if "dynamicConfigFile" not in settings:
            operations += _replace(f"{self._name}.bak", original)
        kept = {key: value for key, value in settings.items() if not _superseded(key, myself)}
        secure = myself.secure if self._has_tls else None
        for key, listed in (("clientPort", myself.client), ("secureClientPort", secure)):
            address = self._ports[key] = listed or self._ports[key]
            if listed is None and address is not None and not {key, f"zookeeper.{key}"} & kept.keys():
                # Add the address to zoo.cfg. It came from an earlier server.N line, and the member still listens there.
                kept |= {key: str(address.port), f"{key}Address": address.host}
        if active.server(myself.id) is None:
            kept[UNLISTED_KEY] = str(myself)
        kept["dynamicConfigFile"] = self._path + suffix
        lines = [f"{_escape_key(key)}={properties.escape(value)}\n" for key, value in kept.items()]
        return operations + _replace(self._name, "".join(lines).encode())


def _superseded(key: str, myself: ServerSpec) -> bool:
    """Return whether the dynamic file takes the place of this key of zoo.cfg."""
    key = key.removeprefix("zookeeper.")
    return (
        key.startswith(_MOVED)
        or key in _REPLACED
        or (myself.client is not None and key in ("clientPort", "clientPortAddress"))
        or (myself.secure is not None and key in ("secureClientPort", "secureClientPortAddress"))
    )


def _escape_key(key: str) -> str:
    return re.sub(r"[ =:]|^[#!]", r"\\\g<0>", properties.escape(key))


def _sorted_lines(configuration: Configuration, versioned: bool) -> bytes:
    lines = configuration.text.split(b"\n")
    return b"\n".join(sorted(lines if versioned else lines[:-1]))


def _replace(name: str, data: bytes) -> list[Operation]:
    temporary = f"{name}.tmp"
    return [Remove(temporary), Write(temporary, 0, [data]), Sync(temporary), Rename(temporary, name), Sync("")]
