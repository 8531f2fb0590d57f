"""Events: what a sentinel tells its subscribers, its log and its notification scripts, in the original's words.

An event's name is the channel that it is published on. Its text describes the instance first:
``slave 10.0.0.2:6379 10.0.0.2 6379 @ mymaster 10.0.0.1 6379``, without the part from ``@`` for a master. Clients (Lettuce) read this text.
"""

from typing import TYPE_CHECKING

from quorate.sentinel.monitor.instances import Endpoint, Instance, Master, RedisReplica, Sentinel

if TYPE_CHECKING:
    from quorate.sentinel.monitor.monitor import Monitor

DEBUG = 10
"""For the log only."""
VERBOSE = 15
NOTICE = 20
WARNING = 30
"""Notification scripts hear of these."""


class Events:
    """Sends them."""

    __slots__ = ("_monitor",)

    def __init__(self, monitor: "Monitor") -> None:
        self._monitor = monitor

    def about(self, level: int, event: str, instance: Instance, tail: str = "") -> None:
        """An event whose text describes ``instance``, with ``tail`` after it."""
        self.plain(level, event, self.describe(instance) + tail, master_of(instance))

    def plain(self, level: int, event: str, text: str, master: Master | None = None) -> None:
        """An event with a text of its own. ``master``: whose notification script is called."""
        self._monitor.publish(event, text, level)
        if level == WARNING and master is not None and master.config.notification_script:
            self._monitor.run_script(master.config.notification_script, (event, text))

    def describe(self, instance: Instance) -> str:
        shown = self._monitor.shown
        text = f"{instance.kind} {instance.name} {shown(instance.address)} {instance.address.port}"
        if isinstance(instance, RedisReplica | Sentinel):
            master = instance.master
            text += f" @ {master.name} {shown(master.address)} {master.address.port}"
        return text

    def switched(self, master: Master, old: Endpoint, new: Endpoint) -> None:
        """The event that every client waits for."""
        shown = self._monitor.shown
        text = f"{master.name} {shown(old)} {old.port} {shown(new)} {new.port}"
        self.plain(WARNING, "+switch-master", text, master)

    def reconfigure_clients(self, master: Master, role: str, old: Endpoint, new: Endpoint) -> None:
        """Call the client-reconfig-script; ``role`` is ``leader`` or ``observer``."""
        script = master.config.client_reconfig_script
        if script:
            shown = self._monitor.shown
            arguments = (master.name, role, "start", shown(old), str(old.port), shown(new), str(new.port))
            self._monitor.run_script(script, arguments)


def master_of(instance: Instance) -> Master:
    """The master that it belongs to, or that it is."""
    if isinstance(instance, RedisReplica | Sentinel):
        return instance.master
    assert isinstance(instance, Master)
    return instance
