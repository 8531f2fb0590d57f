"""Hellos: how sentinels find each other, and how the newest configuration reaches all of them.

``ip,port,runid,current_epoch,master_name,master_ip,master_port,master_config_epoch``: the sender, and where it believes the master to be. Each sentinel publishes
one on ``__sentinel__:hello`` at the master and its replicas every two seconds, and sends it to the other sentinels directly (which take PUBLISH for it).
The configuration with the highest epoch wins, everywhere.

In strict mode a sentinel that has not saved the configuration sends 0 as its ``current_epoch``. A hello whose ``current_epoch`` is below its
``master_config_epoch`` spreads the configuration, but does not confirm it.

A hello may come from anybody who can publish at a Redis server or log in here. What it says is checked before it is kept; it is written to the configuration file.
"""

from typing import TYPE_CHECKING

from quorate.common.address import is_address
from quorate.common.environment import MILLISECOND
from quorate.sentinel.monitor.events import NOTICE, WARNING, master_of
from quorate.sentinel.monitor.instances import Instance, Master, Sentinel
from quorate.sentinel.monitor.links import CHANNEL, LOST
from quorate.sentinel.monitor.resolver import is_name
from quorate.sentinel.protocol.resp import ReplyError, Value

if TYPE_CHECKING:
    from quorate.sentinel.monitor.monitor import Monitor

AGAIN = 200 * MILLISECOND
"""After a server refused one, for example because it still loads its data."""
SEEN_MAX = 20_000


class Hellos:
    __slots__ = ("_monitor", "_seen")

    def __init__(self, monitor: "Monitor") -> None:
        self._monitor = monitor
        self._seen: dict[bytes, Sentinel] = {}
        """Hellos that changed nothing when they came last: most are repeated word for word."""

    # ---- ours

    def send(self, instance: Instance) -> None:
        """Tell one instance where we are and who the master is, once that is on disk: after a restart we must not say anything older."""
        epochs = self._monitor.config.current_epoch, master_of(instance).config_epoch
        self._monitor.state.when_durable(lambda _problem: self._say(instance, *epochs))

    def _say(self, instance: Instance, current_epoch: int, config_epoch: int) -> None:
        """The save covered these epochs. Newer ones may have come while it lasted."""
        config = self._monitor.config
        link = instance.link
        if link.muted:
            return
        master = master_of(instance)
        if master.config_epoch != config_epoch:
            self.send(instance)
            return
        ip = config.announce_ip or link.local_address
        port = config.announce_port or (config.tls.port if config.tls.replication and config.tls.port else config.port)
        current = master.current
        epoch = current_epoch if master.we_confirm else 0
        text = (
            f"{ip},{port},{config.my_id},{epoch},"
            f"{master.name},{self._monitor.shown(current)},{current.port},{master.config_epoch}"
        )

        def answered(answer: Value) -> None:
            if isinstance(answer, ReplyError) and answer is not LOST:
                link.hello_due = min(link.hello_due, self._monitor.env.now() + AGAIN)

        link.send(answered, "PUBLISH", CHANNEL, text)

    def send_all(self, master: Master) -> None:
        """The configuration has changed: tell all instances of this master at once, the sentinels first."""
        for sentinel in master.sentinels.values():
            self.send(sentinel)
        self.send(master)
        for replica in master.replicas.values():
            self.send(replica)

    # ---- theirs

    def heard(self, payload: bytes) -> None:
        """Take in a hello; what is not a valid one is ignored."""
        seen = self._seen.get(payload)
        if seen is not None:
            seen.hello_at = self._monitor.env.now()
            return
        if self._monitor.config.my_id.encode() in payload:
            return  # our own comes back from every server
        fields = payload.decode("utf-8", "surrogateescape").split(",")
        if len(fields) != 8:
            return
        host, port_text, runid, epoch_text, name, master_host, master_port_text, config_epoch_text = fields
        master = self._monitor.masters.get(name)
        numbers = [_number(text) for text in (port_text, master_port_text, epoch_text, config_epoch_text)]
        port, master_port, epoch, config_epoch = numbers
        if (
            master is None
            or port > 65535
            or not 0 < master_port <= 65535
            or min(port, epoch, config_epoch) < 0
            or not _is_runid(runid)
            or not (is_address(host) or is_name(host))
        ):
            return
        confirms = epoch >= config_epoch
        epoch = max(epoch, config_epoch)  # the next election must outrank this configuration
        if not self._monitor.epochs.check(epoch, "hello", f"{host}:{port}"):
            return
        sentinel = self._sender(master, runid, host, port)
        if epoch > self._monitor.config.current_epoch:
            self._monitor.adopt_epoch(epoch, master)
        if sentinel is None:
            return
        sentinel.hello_at = self._monitor.env.now()
        if config_epoch > master.config_epoch:
            self._newer(master, sentinel, master_host, master_port, config_epoch)
        if not confirms or not self._monitor.names.same(master.current, master_host, master_port):
            return
        sentinel.config_epoch = max(sentinel.config_epoch, config_epoch)  # hellos overtake one another
        if config_epoch == master.config_epoch:
            if len(self._seen) >= SEEN_MAX:
                self._seen.clear()
            self._seen[payload] = sentinel
            self._monitor.failovers.recount(master)

    def forget_seen(self) -> None:
        """The records of masters or sentinels have changed."""
        self._seen.clear()

    def _sender(self, master: Master, runid: str, host: str, port: int) -> Sentinel | None:
        """The record of the sentinel that says hello, new or with its new address."""
        monitor = self._monitor
        known = master.sentinels.get(runid)
        same = monitor.names.same
        if known is not None and same(known.address, host, port):
            return known
        address = monitor.names.known(host, port)
        if known is not None:
            tail = f" ip {host} port {port} for {runid}"
            monitor.events.about(NOTICE, "+sentinel-address-switch", master, tail)
            others = monitor.topology.move_sentinel(runid, address) - 1
            if others > 0:
                tail = f" {others} additional matching instances"
                monitor.events.about(NOTICE, "+sentinel-address-update", known, tail)
            return known
        for other in list(master.sentinels.values()):
            if same(other.address, host, port):
                # another process answers there now: the old one is gone, and must not count as a voter
                monitor.events.about(NOTICE, "+sentinel-invalid-addr", other)
                for record in monitor.topology.records(other.runid):
                    monitor.topology.remove_sentinel(record)
        sentinel = monitor.topology.add_sentinel(master, runid, address)
        if sentinel is not None:
            monitor.events.about(NOTICE, "+sentinel", sentinel)
            monitor.state.changed(master)
        return sentinel

    def _newer(self, master: Master, sentinel: Sentinel, host: str, port: int, epoch: int) -> None:
        """A later failover than the last one we know of has made ``host`` the master, or confirmed it."""
        monitor = self._monitor
        moved = not monitor.names.same(master.address, host, port)
        if moved and not is_address(host) and monitor.names.known(host, port).ip == host:
            # resolve the name first; the same hello comes again
            monitor.names.find(host, port, lambda _found: None)
            return
        master.config_epoch = epoch
        monitor.state.changed(master)
        if not moved:
            return
        old = master.address
        new = monitor.names.known(host, port)
        monitor.events.about(WARNING, "+config-update-from", sentinel)
        monitor.events.switched(master, old, new)
        monitor.topology.switch(master, new)
        monitor.events.reconfigure_clients(master, "observer", old, new)
        if master.config.strict:
            self.send_all(master)  # the leader waits for a majority


def _number(text: str) -> int:
    """-1 for what is no number that the protocol allows."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 20 else -1


def _is_runid(text: str) -> bool:
    return len(text) == 40 and all(char in "0123456789abcdef" for char in text)
