"""The set of monitored instances: adding and removing them, and switching a master's address.

A switch keeps all connections, and the promoted replica's link becomes the master's. The new master therefore never
enters SDOWN for lack of a connection, and another failover can follow at once. A switch discards the other sentinels'
replies about the old master.
"""

from quorate.common.address import is_address, join_host_port
from quorate.servers.sentinel.config.model import MasterConfig
from quorate.servers.sentinel.monitor.events import NOTICE, WARNING, master_of
from quorate.servers.sentinel.monitor.heartbeat import Heartbeat
from quorate.servers.sentinel.monitor.instances import (
    MASTER,
    MASTER_DOWN,
    NO_REPORT,
    DataOrigin,
    Instance,
    InstanceLink,
    Master,
    Promotion,
    Reconf,
    RedisReplica,
    Sentinel,
)
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.protocol.resp import CommandError

REPLICAS_MAX = 10_000
SENTINELS_MAX = 1000
"""The limits per master. Further instances are ignored, because any client that can publish a hello can invent them."""


class Topology:
    """Owns the instance records, and assigns their links."""

    def __init__(self, services: Services, heartbeat: Heartbeat) -> None:
        self._env = services.env
        self._config = services.config
        self._events = services.events
        self._persistence = services.persistence
        self._resolver = services.resolver
        self.heartbeat = heartbeat
        """The owner of the links."""
        self.masters: dict[str, Master] = {}
        """The monitored masters by name, in the order in which they were added."""
        self.hello_cache: dict[bytes, Sentinel] = {}
        """The senders of hellos that changed nothing, by payload. Most hellos are exact repeats."""
        self._sentinel_links: dict[str, InstanceLink] = {}
        """The links to other sentinels by run id."""
        self._masters_by_address: dict[tuple[str, int], Master] = {}
        """The cache of ``master_at``."""

    def drop_host_names(self) -> None:
        """Replace every host name with its address, because a file with names needs ``resolve-hostnames yes``.

        Raises:
            CommandError: A name has no address yet. Nothing has changed.
        """
        named = [
            instance
            for master in self.masters.values()
            for instance in (master, *master.replicas.values(), *master.sentinels.values())
            if not is_address(instance.address.host)
        ]
        for instance in named:
            if not is_address(instance.address.ip):
                host = instance.address.host
                raise CommandError(
                    f"ERR resolve-hostnames must stay enabled, because the known host '{host}' has no address yet"
                )
        for instance in named:
            instance.address.host = instance.address.ip
            self._persistence.changed(master_of(instance))

    # ---- Masters

    def add_master(self, config: MasterConfig, address: Endpoint, delay: int = 0) -> Master:
        """Add a master with the replicas and sentinels of its configuration. They connect in ``delay`` nanoseconds."""
        now = self._env.now()
        link = self.heartbeat.new_link()
        master = Master(config, address, link, now)
        link.users.append(master)
        self.masters[master.name] = master
        self.heartbeat.watch(link, delay)
        for known in config.replicas:
            self.add_replica(master, self._resolver.known(known.host, known.port), delay)
        for sentinel in config.sentinels:
            if sentinel.run_id != self._config.my_id:
                self.add_sentinel(master, sentinel.run_id, self._resolver.known(sentinel.host, sentinel.port), delay)
        return master

    def master_at(self, host: str, port: int) -> Master | None:
        """Return the first master at an address. The result is cached, because hundreds may be queried repeatedly."""
        same = self._resolver.same
        found = self._masters_by_address.get((host, port))
        if found is None or not same(found.address, host, port):
            found = next((master for master in self.masters.values() if same(master.address, host, port)), None)
            if found is None:
                self._masters_by_address.pop((host, port), None)
            else:
                self._masters_by_address[host, port] = found
        return found

    def remove_master(self, master: Master) -> None:
        self.forget_all(master)
        self._release(master)
        del self.masters[master.name]
        self._masters_by_address.clear()

    def forget_all(self, master: Master) -> None:
        """Remove all replicas and sentinels of a master."""
        for replica in master.replicas.values():
            self._release(replica)
        master.replicas.clear()
        for sentinel in master.sentinels.values():
            self._release(sentinel)
        master.sentinels.clear()
        self.hello_cache.clear()

    def _release(self, instance: Instance) -> None:
        """Detach an instance from its link, and close the link if it has no other user."""
        link = instance.link
        link.users.remove(instance)
        if not link.users:
            link.users.append(instance)  # Callbacks that are still pending read ``users[0]``.
            link.end()

    def reset(self, master: Master) -> None:
        """Reset a master as if it had just been added (SENTINEL RESET)."""
        self.forget_all(master)
        self._reset_address_state(master)
        master.runid = ""
        master.switched_at = 0
        master.link.drop()
        self._persistence.changed(master)
        self._events.emit_for(WARNING, "+reset-master", master)

    def _reset_address_state(self, master: Master) -> None:
        """Clear the state that is valid for only one address of the master."""
        now = self._env.now()
        master.flags = 0
        master.leader = ""
        master.voted_at = master.retry_at = master.failover_start_at = master.attempts = master.lost_votes = 0
        master.s_down_at = master.o_down_at = master.reboot_at = 0
        master.role_reported = MASTER
        master.role_reported_at = now
        self.hello_cache.clear()
        for sentinel in master.sentinels.values():
            sentinel.flags &= ~MASTER_DOWN
            sentinel.leader = ""
            sentinel.leading_epoch = 0

    # ---- Replicas

    def add_replica(self, master: Master, address: Endpoint, delay: int = 0) -> RedisReplica | None:
        """Add a new replica. Return None if the master has too many."""
        if len(master.replicas) >= REPLICAS_MAX:
            return None
        link = self.heartbeat.new_link()
        replica = self._attach_replica(master, address, link)
        self.heartbeat.watch(link, delay)
        return replica

    def _attach_replica(self, master: Master, address: Endpoint, link: InstanceLink) -> RedisReplica:
        replica = RedisReplica(master, address, link, self._env.now())
        replica.name = join_host_port(address.announced_host(self._config), address.port)
        link.users[:] = [replica]
        master.replicas[replica.name] = replica
        return replica

    def find_replica(self, master: Master, host: str, port: int) -> RedisReplica | None:
        same = self._resolver.same
        return next((replica for replica in master.replicas.values() if same(replica.address, host, port)), None)

    def remove_replica(self, replica: RedisReplica) -> None:
        del replica.master.replicas[replica.name]
        self._release(replica)
        self._persistence.changed(replica.master)

    def remove_if_duplicate(self, instance: Instance) -> bool:
        """Remove a replica whose name has just resolved to a server that already has a record. Return True if so."""
        if not isinstance(instance, RedisReplica):
            return False
        records = (instance.master, *instance.master.replicas.values())
        duplicate = any(other is not instance and other.address == instance.address for other in records)
        if duplicate:
            self.remove_replica(instance)
        return duplicate

    # ---- Switching the master

    def switch(self, master: Master, address: Endpoint, finished: bool = True) -> None:
        """Move the master to ``address``, and keep its old address as a replica.

        Args:
            master: The record to update.
            address: The new address.
            finished: False if this sentinel is still reconfiguring replicas. If True, the caller must have cleared the
                failover state.
        """
        now = self._env.now()
        old_address, old_link = master.address, master.link
        promoted = self.find_replica(master, address.host, address.port)
        others = [replica for replica in master.replicas.values() if replica is not promoted]
        old_report, master.member_report = master.member_report, NO_REPORT
        if promoted is None:
            master.link = self.heartbeat.new_link()
            master.runid = master.info = ""
            master.info_at, master.report = 0, NO_REPORT
        else:
            master.link, master.runid = promoted.link, promoted.runid
            master.info, master.info_at, master.report = promoted.info, promoted.info_at, promoted.report
        master.replid, master.branched_from, master.branched_at = "", "", 0
        if promoted is not None and promoted.role_reported == MASTER and promoted.replid:
            master.replid = promoted.replid
            master.branched_from, master.branched_at = promoted.branched_from, promoted.branched_at
        master.link.users[:] = [master]
        master.address = address
        master.former_address = old_address
        master.switched_at = now
        master.promoted = None
        if not finished:
            master.promotion = Promotion.ANNOUNCED
        self._reset_address_state(master)
        master.replicas = {replica.name: replica for replica in others}
        for replica in others:
            replica.flags = replica.s_down_at = 0
            replica.conf_changed_at = now
            if promoted is not None and promoted.has_lost_data:
                replica.has_lost_data = False  # The new master has that data, too.
        old_master = self._attach_replica(master, old_address, old_link)
        old_master.reconf = Reconf.NONE if finished else Reconf.DONE
        if old_report is not NO_REPORT:
            old_master.member_report, old_master.origin = old_report, DataOrigin.REPLICATED
        for replica in master.replicas.values():
            self._events.emit_for(NOTICE, "+slave", replica)
        self._persistence.changed(master)
        for instance in (master, *master.replicas.values()):
            self.heartbeat.refresh_now(instance.link)

    # ---- Sentinels

    def add_sentinel(self, master: Master, runid: str, address: Endpoint, delay: int = 0) -> Sentinel | None:
        """Add a sentinel, sharing the link of other masters' records of it. Return None if the master has too many."""
        if len(master.sentinels) >= SENTINELS_MAX:
            return None
        link = self._sentinel_links.get(runid)
        new = link is None or link.ended
        if link is None or link.ended:
            link = self._sentinel_links[runid] = self.heartbeat.new_link()
        sentinel = Sentinel(master, runid, address, link, self._env.now())
        link.users.append(sentinel)
        master.sentinels[runid] = sentinel
        if new:
            self.heartbeat.watch(link, delay)
        return sentinel

    def records(self, runid: str) -> list[Sentinel]:
        """Return each master's record of the sentinel ``runid``."""
        masters = self.masters.values()
        return [master.sentinels[runid] for master in masters if runid in master.sentinels]

    def remove_sentinel(self, sentinel: Sentinel) -> None:
        del sentinel.master.sentinels[sentinel.runid]
        self.hello_cache.clear()
        self._release(sentinel)
        self._persistence.changed(sentinel.master)

    def move_sentinel(self, runid: str, address: Endpoint) -> int:
        """Update the address of a sentinel. Return the number of records that changed."""
        moved = 0
        for sentinel in self.records(runid):
            if sentinel.address != address:
                sentinel.address = Endpoint(address.host, address.port, address.ip)
                self._persistence.changed(sentinel.master)
                moved += 1
        if moved:
            self.hello_cache.clear()
            self._sentinel_links[runid].drop()
        return moved

    def sentinel_link(self, runid: str) -> InstanceLink | None:
        """Return the link to another sentinel, or None if no master knows it."""
        link = self._sentinel_links.get(runid)
        return None if link is None or link.ended else link

    def peer_links(self) -> list[InstanceLink]:
        """Return the links to all other sentinels."""
        return [link for link in self._sentinel_links.values() if not link.ended]
