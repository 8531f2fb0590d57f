"""Events for subscribers, the log and notification scripts, with Redis Sentinel's texts (``sentinelEvent``).

An event is published on the channel of its name. Its text starts with a description of the instance, such as
``slave 10.0.0.2:6379 10.0.0.2 6379 @ mymaster 10.0.0.1 6379``. A master has no part from ``@`` on. Clients such as
Lettuce parse this text.
"""

from collections.abc import Sequence
from typing import Protocol

from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.instances import Instance, Master, RedisReplica, Sentinel
from quorate.servers.sentinel.monitor.resolver import Endpoint

DEBUG = 10
"""Events of this level are only logged."""
VERBOSE = 15
NOTICE = 20
WARNING = 30
"""Events of this level also run the notification script."""


class Publish(Protocol):
    """The callback that receives every event."""

    def __call__(self, event: str, text: str, level: int) -> None:
        """Log an event, and publish it to subscribers if its level is above ``DEBUG``.

        Args:
            event: The channel, such as ``+sdown``.
            text: The payload.
            level: One of this module's levels, which are on the scale of ``logging``.
        """


class RunScript(Protocol):
    """The callback that queues a notification or reconfiguration script."""

    def __call__(self, path: str, arguments: Sequence[str]) -> None: ...


class Events:
    """Formats and emits events."""

    def __init__(self, config: SentinelConfig, publish: Publish, run_script: RunScript) -> None:
        self._config = config
        self._publish = publish
        self._run_script = run_script

    def emit_for(self, level: int, event: str, instance: Instance, tail: str = "") -> None:
        """Emit an event whose text is the description of ``instance``, followed by ``tail``."""
        self.emit(level, event, self.describe(instance) + tail, master_of(instance))

    def emit(self, level: int, event: str, text: str, master: Master | None = None) -> None:
        """Emit an event with the given text. A warning runs the notification script of ``master``."""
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
        """Emit ``+switch-master``, the event that clients wait for."""
        text = (
            f"{master.name} {old.announced_host(self._config)} {old.port} {new.announced_host(self._config)} {new.port}"
        )
        self.emit(WARNING, "+switch-master", text, master)

    def reconfigure_clients(self, master: Master, role: str, old: Endpoint, new: Endpoint) -> None:
        """Run the client-reconfig-script. ``role`` is ``leader`` or ``observer``."""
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
    """Return the master of a replica or sentinel, or the instance itself if it is a master."""
    if isinstance(instance, RedisReplica | Sentinel):
        return instance.master
    assert isinstance(instance, Master)
    return instance
