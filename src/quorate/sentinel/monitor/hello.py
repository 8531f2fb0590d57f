"""Hellos: how sentinels find each other, and how the newest configuration reaches all of them.

``ip,port,runid,current_epoch,master_name,master_ip,master_port,master_config_epoch``: the sender, and where it believes the master to be. Each sentinel publishes
one on ``__sentinel__:hello`` at the master and its replicas every two seconds, and sends it to the other sentinels directly (which take PUBLISH for it).
The configuration with the highest epoch wins, everywhere.

In strict mode a sentinel that has not saved the configuration sends 0 as its ``current_epoch``. A hello whose ``current_epoch`` is below its
``master_config_epoch`` spreads the configuration, but does not confirm it.

A hello may come from anybody who can publish at a Redis server or log in here. What it says is checked before it is kept; it is written to the configuration file.
"""

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.events import master_of
from quorate.sentinel.monitor.instances import Instance, Master
from quorate.sentinel.monitor.links import CHANNEL, LOST
from quorate.sentinel.monitor.persistence import Persistence
from quorate.sentinel.protocol.resp import ReplyError, Value

RETRY_DELAY = 200 * MILLISECOND
"""After a server refused one, for example because it still loads its data."""


class HelloPublisher:
    def __init__(self, env: Environment, config: SentinelConfig, persistence: Persistence) -> None:
        self._env = env
        self._config = config
        self._persistence = persistence

    def send(self, instance: Instance) -> None:
        """Tell one instance where we are and who the master is, once that is on disk: after a restart we must not say anything older."""
        epochs = self._config.current_epoch, master_of(instance).config_epoch
        self._persistence.when_durable(lambda _problem: self._publish(instance, *epochs))

    def _publish(self, instance: Instance, current_epoch: int, config_epoch: int) -> None:
        """The save covered these epochs. Newer ones may have come while it lasted."""
        config = self._config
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
        epoch = current_epoch if master.confirmed_locally else 0
        text = (
            f"{ip},{port},{config.my_id},{epoch},"
            f"{master.name},{current.announced_host(self._config)},{current.port},{master.config_epoch}"
        )

        def on_reply(reply: Value) -> None:
            if isinstance(reply, ReplyError) and reply is not LOST:
                link.hello_due = min(link.hello_due, self._env.now() + RETRY_DELAY)

        link.send(on_reply, "PUBLISH", CHANNEL, text)

    def send_all(self, master: Master) -> None:
        """The configuration has changed: tell all instances of this master at once, the sentinels first."""
        for sentinel in master.sentinels.values():
            self.send(sentinel)
        self.send(master)
        for replica in master.replicas.values():
            self.send(replica)
