"""Outgoing hello messages (``sentinelSendHello`` in Redis), which spread sentinel addresses and configurations.

A hello is ``ip,port,runid,current_epoch,master_name,master_ip,master_port,master_config_epoch``: the sender, and its
view of the master. Every two seconds, each sentinel publishes one on ``__sentinel__:hello`` of the master, the replicas
and the other sentinels. The configuration with the highest epoch wins everywhere.
"""

from quorate.common.environment import Environment
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.events import master_of
from quorate.servers.sentinel.monitor.instances import Instance, Master
from quorate.servers.sentinel.monitor.persistence import Persistence
from quorate.servers.sentinel.protocol.resp import ReplyError, Value
from quorate.servers.sentinel.timings import HELLO_RETRY_DELAY


class HelloPublisher:
    """Publishes this sentinel's hellos."""

    def __init__(self, env: Environment, config: SentinelConfig, persistence: Persistence) -> None:
        self._env = env
        self._config = config
        self._persistence = persistence

    def send(self, instance: Instance) -> None:
        """Send a hello once its content is durable, so that a restart cannot lead to an older hello."""
        epochs = self._config.current_epoch, master_of(instance).config_epoch
        self._persistence.when_durable(lambda _error: self._publish(instance, *epochs))

    def _publish(self, instance: Instance, current_epoch: int, config_epoch: int) -> None:
        """Publish a hello with the epochs that the save covered. Newer epochs may have arrived during the save."""
        config = self._config
        link = instance.link
        master = master_of(instance)
        if master.config_epoch != config_epoch:
            self.send(instance)
            return
        ip = config.announce_ip or link.local_address
        port = config.announce_port or (config.tls.port if config.tls.replication and config.tls.port else config.port)
        current = master.current
        text = (
            f"{ip},{port},{config.my_id},{current_epoch},"
            f"{master.name},{current.announced_host(self._config)},{current.port},{master.config_epoch}"
        )

        def on_reply(reply: Value) -> None:
            if isinstance(reply, ReplyError):
                link.hello_due = min(link.hello_due, self._env.now() + HELLO_RETRY_DELAY)

        if instance.carries_hellos:
            link.publish(on_reply, text)

    def send_all(self, master: Master) -> None:
        """Send a hello to all instances of ``master``, sentinels first, after a configuration change."""
        for sentinel in master.sentinels.values():
            self.send(sentinel)
        self.send(master)
        for replica in master.replicas.values():
            self.send(replica)
