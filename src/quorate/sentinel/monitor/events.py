"""Events: what a sentinel tells its subscribers, its log and its notification scripts, in the original's words.

An event's name is the channel that it is published on. Its text describes the instance first:
``slave 10.0.0.2:6379 10.0.0.2 6379 @ mymaster 10.0.0.1 6379``, without the part from ``@`` for a master. Clients (Lettuce) read this text.
"""

from collections.abc import Sequence
from typing import Protocol

from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.instances import Instance, Master, RedisReplica, Sentinel
from quorate.sentinel.monitor.resolver import Endpoint

DEBUG = 10
"""For the log only."""
VERBOSE = 15
NOTICE = 20
WARNING = 30
"""Notification scripts hear of these."""


class Publish(Protocol):
    """Takes every event."""

    def __call__(self, event: str, text: str, level: int) -> None:
        """``event`` is the channel (``+sdown``), ``text`` the payload, ``level`` one of ``events`` (as in ``logging``). Subscribers get all above DEBUG."""


class RunScript(Protocol):
    """Queues a notification or reconfiguration script."""

    def __call__(self, path: str, arguments: Sequence[str]) -> None: ...


class Events:
    """Sends them."""

    def __init__(self, config: SentinelConfig, publish: Publish, run_script: RunScript) -> None:
        self._config = config
        self._publish = publish
        self._run_script = run_script

    def emit_for(self, level: int, event: str, instance: Instance, tail: str = "") -> None:
        """An event whose text describes ``instance``, with ``tail`` after it."""
        self.emit(level, event, self.describe(instance) + tail, master_of(instance))

    def emit(self, level: int, event: str, text: str, master: Master | None = None) -> None:
        """An event with a text of its own. ``master``: whose notification script is called."""
        self._publish(event, text, level)
        if level == WARNING and master is not None and master.config.notification_script:
            self._run_script(master.config.notification_script, (event, text))

    def describe(self, instance: Instance) -> str:
        text = (
            f"{instance.kind} {instance.name} {instance.address.announced_host(self._config)} {instance.address.port}"
        )
        if isinstance(instance, RedisReplica | Sentinel):
            master = instance.master
            text += f" @ {master.name} {master.address.announced_host(self._config)} {master.address.port}"
        return text

    def switched(self, master: Master, old: Endpoint, new: Endpoint) -> None:
        """The event that every client waits for."""
        text = (
            f"{master.name} {old.announced_host(self._config)} {old.port} {new.announced_host(self._config)} {new.port}"
        )
        self.emit(WARNING, "+switch-master", text, master)

    def reconfigure_clients(self, master: Master, role: str, old: Endpoint, new: Endpoint) -> None:
        """Call the client-reconfig-script; ``role`` is ``leader`` or ``observer``."""
        script = master.config.client_reconfig_script
        if script:
            arguments = (
                master.name,
                role,
                "start",
                old.announced_host(self._config),
                str(old.port),
                new.announced_host(self._config),
                str(new.port),
            )
            self._run_script(script, arguments)


def master_of(instance: Instance) -> Master:
    """The master that it belongs to, or that it is."""
    if isinstance(instance, RedisReplica | Sentinel):
        return instance.master
    assert isinstance(instance, Master)
    return instance
