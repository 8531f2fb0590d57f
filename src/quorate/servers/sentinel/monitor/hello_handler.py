"""The processing of received hello messages (``sentinelProcessHelloMessage`` in Redis). ``hello`` has the format.

Any client that can publish on a Redis server, or log in to this sentinel, can send a hello. Its fields end up in the
configuration file, so they are validated first.
"""

from collections.abc import Mapping
from logging import getLogger

from quorate.common.address import is_address
from quorate.servers.sentinel.config.identifiers import is_host, is_run_id
from quorate.servers.sentinel.monitor.events import NOTICE, WARNING
from quorate.servers.sentinel.monitor.instances import Master, Sentinel
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.state_machine import MasterStateMachine
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.timings import REPORT_INTERVAL

log = getLogger(__name__)

HELLO_CACHE_MAX = 20_000


class HelloHandler:
    """Discovers other sentinels from their hellos, and adopts newer configurations."""

    def __init__(self, services: Services, topology: Topology, machines: Mapping[Master, MasterStateMachine]) -> None:
        self._env = services.env
        self._config = services.config
        self._events = services.events
        self._persistence = services.persistence
        self._resolver = services.resolver
        self._epochs = services.epochs
        self._topology = topology
        self._machines = machines
        self._next_warning_at = 0

    def process(self, payload: bytes) -> None:
        """Process a hello. An invalid one is ignored with a warning."""
        seen = self._topology.hello_cache.get(payload)
        if seen is not None:
            seen.hello_at = self._env.now()
            return
        if self._config.my_id.encode() in payload:
            return  # Every server echoes our own hellos.
        fields = payload.decode("utf-8", "surrogateescape").split(",")
        if len(fields) < 8:
            self._warn_invalid(payload)
            return
        host, port_text, runid, epoch_text, *name, master_host, master_port_text, config_epoch_text = fields
        master = self._topology.masters.get(",".join(name))  # Only the name can contain commas.
        if master is None:
            return
        numbers = [_number(text) for text in (port_text, master_port_text, epoch_text, config_epoch_text)]
        port, master_port, epoch, config_epoch = numbers
        if (
            port > 65535
            or not 0 < master_port <= 65535
            or min(port, epoch, config_epoch) < 0
            or not is_run_id(runid)
            or not is_host(host)
            or not is_host(master_host)
        ):
            self._warn_invalid(payload)
            return
        if not self._resolver.allows(host):
            return
        epoch = max(epoch, config_epoch)  # The next election must outrank this configuration.
        if not self._epochs.check(epoch, "hello", f"{host}:{port}"):
            return
        sentinel = self._sender(master, runid, host, port)
        if epoch > self._config.current_epoch:
            self._epochs.adopt(epoch, master)
        if sentinel is None:
            return
        sentinel.hello_at = self._env.now()
        if config_epoch > master.config_epoch:
            self._adopt_configuration(master, sentinel, master_host, master_port, config_epoch)
        elif not is_address(master_host) and not self._resolver.same(master.current, master_host, master_port):
            # This may be another name of the master. The sender uses it in its vote requests, too.
            self._resolver.find(master_host, master_port, lambda _found: None)
        if not self._resolver.same(master.current, master_host, master_port):
            return
        sentinel.config_epoch = max(sentinel.config_epoch, config_epoch)  # Hellos can arrive out of order.
        if config_epoch == master.config_epoch:
            if len(self._topology.hello_cache) >= HELLO_CACHE_MAX:
                self._topology.hello_cache.clear()
            self._topology.hello_cache[payload] = sentinel

    def _warn_invalid(self, payload: bytes) -> None:
        now = self._env.now()
        if now >= self._next_warning_at:
            self._next_warning_at = now + REPORT_INTERVAL
            log.warning("invalid hello %.400r, expected IP,PORT,ID,EPOCH,MASTER-NAME,IP,PORT,EPOCH", payload)

    def _sender(self, master: Master, runid: str, host: str, port: int) -> Sentinel | None:
        """Return the sender's record, after creating it or updating its address. Return None if there are too many."""
        known = master.sentinels.get(runid)
        same = self._resolver.same
        if known is not None and same(known.address, host, port):
            return known
        address = self._resolver.known(host, port)
        if known is not None:
            tail = f" ip {host} port {port} for {runid}"
            self._events.emit_for(NOTICE, "+sentinel-address-switch", master, tail)
            others = self._topology.move_sentinel(runid, address) - 1
            if others > 0:
                tail = f" {others} additional matching instances"
                self._events.emit_for(NOTICE, "+sentinel-address-update", known, tail)
            return known
        for other in list(master.sentinels.values()):
            if same(other.address, host, port):
                # A new process uses this address. The old one is gone and must not count as a voter.
                self._events.emit_for(NOTICE, "+sentinel-invalid-addr", other)
                for record in self._topology.records(other.runid):
                    self._topology.remove_sentinel(record)
        sentinel = self._topology.add_sentinel(master, runid, address)
        if sentinel is not None:
            self._events.emit_for(NOTICE, "+sentinel", sentinel)
            self._persistence.changed(master)
        return sentinel

    def _adopt_configuration(self, master: Master, sentinel: Sentinel, host: str, port: int, epoch: int) -> None:
        """Adopt a configuration with a newer epoch, which moves the master or confirms its address."""
        # If this sentinel is still announcing its own failover, the master may have moved back since.
        old = master.current if self._resolver.same(master.address, host, port) else master.address
        moved = not self._resolver.same(old, host, port)
        if moved and not is_address(host) and self._resolver.known(host, port).ip == host:
            # Resolve the name first. The sender will repeat the hello.
            self._resolver.find(host, port, lambda _found: None)
            return
        master.config_epoch = epoch
        self._persistence.changed(master)
        if not moved:
            return
        if old != master.address:
            self._machines[master].switch(old)
        new = self._resolver.known(host, port)
        self._events.emit_for(WARNING, "+config-update-from", sentinel)
        self._events.switched(master, old, new)
        self._machines[master].switch(new)
        self._events.reconfigure_clients(master, "observer", old, new)


def _number(text: str) -> int:
    """Parse an unsigned decimal number of at most 20 digits. Return -1 if it is invalid."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 20 else -1
