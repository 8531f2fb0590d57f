"""The partition problems that ``quorate status`` reports.

The report never names a user's topic, because a client with any ACL permission may read it.
"""

from collections import Counter
from collections.abc import Collection
from typing import Final

from quorate.common.time_units import SECOND
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.topic_configs import TopicConfigs
from quorate.servers.kafka.coordinator.service import CoordinatorService
from quorate.servers.kafka.metadata.image import NO_LEADER, MetadataImage
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

_WRITE_DELAY_MAX: Final = 10 * SECOND
"""A disk is reported if a write takes longer than this.

A client cannot probe for a slow disk, because every Kafka write has a side effect.
"""
_ACCEPT_LOSS: Final = (
    "`kafka-leader-election --bootstrap-server HOST:PORT --election-type unclean --all-topic-partitions`"
)
_POSSIBLE_LOSS: Final = (
    "Their leader had lost its log, and the most complete replica has taken over. The log of the former leader names"
    " them. Check that the newest records are there, start all brokers, and then accept the risk with"
    f" {_ACCEPT_LOSS}"
)


def partition_problems(image: MetadataImage, topics: TopicConfigs) -> list[str]:
    """Describe the partitions that refuse writes or may have lost records, and the replicas that are out of sync."""
    offline = refusing = possible_losses = 0
    behind: Counter[int] = Counter()
    missing: set[int] = set()
    for topic in image.topics.values():
        min_isr = topics.of(topic.name).replication.min_insync_replicas
        for state in topic.partitions:
            possible_losses += state.possible_loss
            if state.leader == NO_LEADER:
                offline += 1
                missing.update(state.replicas)
            elif len(state.isr) < min(min_isr, len(state.replicas)):
                refusing += 1
                missing.update(state.replicas)
            elif len(state.isr) < len(state.replicas):
                # Skip the replicas that a reassignment is adding, because no redundancy is lost while they catch up.
                behind.update(set(state.replicas).difference(state.isr, state.adding))
    counts = [
        (offline, "without a leader", _remedy(image, missing)),
        (refusing, "below min.insync.replicas", _remedy(image, missing)),
        (possible_losses, "that may have lost records", _POSSIBLE_LOSS),
    ]
    for broker, count in sorted(behind.items()):
        remedy = f"{_remedy(image, [broker])}. Stop no other broker meanwhile"
        counts.append((count, f"whose replica on broker {broker} is out of sync", remedy))
    return [f"partitions {what}: {count}. {remedy}" for count, what, remedy in counts if count]


def restoring_problem(replicas: ReplicaManager) -> str:
    """Return why the broker is not ready because of its logs, or an empty string.

    A broker that has lost partitions is not ready while it copies them, but it waits only for leaders that are already
    serving. Waiting for other brokers could block a rollout, which may start them only after this broker is ready.
    """
    if not replicas.opened:
        return "it is opening its partitions. Wait for that"
    count = sum(replica.partition.restoring for replica in replicas.all.values())
    return f"it is copying partitions that it has lost: {count}. Stop no other broker meanwhile" if count else ""


def log_problems(config: ServerConfig, replicas: ReplicaManager, coordinators: CoordinatorService) -> list[str]:
    """Describe the broker's logs that are offline, damaged or set aside. Only this broker knows of them."""
    node, problems = config.node_id, []
    offline = [replica for replica in replicas.all.values() if replica.partition.recovering]
    if lost := sum(replica.log.lost for replica in offline):
        problems.append(
            f"partitions that are offline because broker {node} has lost records: {lost}. Its log names them."
            " Check its volumes and log.dirs, and start all brokers. If the records are gone for good, accept that with"
            f" {_ACCEPT_LOSS}"
        )
    if waiting := len(offline) - lost:
        problems.append(
            f"partitions that are offline until broker {node} has compared their replicas: {waiting}. Start all"
            " brokers, because a stopped one may have records that the others lack. If it is gone for good, give those"
            f" records up with {_ACCEPT_LOSS}"
        )
    if damaged := sum(replica.log.health.damage is not None for replica in replicas.all.values()):
        problems.append(
            f"partitions with damaged files on broker {node}: {damaged}. Its log names them. If no replica repairs"
            f" them, restore the files, or start their leader once with `{config.command('kafka --salvage TOPIC-N')}`"
        )
    if names := coordinators.groups.shards.unloadable() + coordinators.transactions.shards.unloadable():
        problems.append(
            f"broker {node} cannot load {', '.join(names)}, so the groups or transactions there are not served."
            " Its log has the cause"
        )
    for path, directory in zip(config.log_dirs, replicas.log_dirs.all, strict=True):
        if directory.write_delay > _WRITE_DELAY_MAX:
            problems.append(
                f"broker {node} has not completed a write to {path} for {directory.write_delay // SECOND} s."
                " Check that disk, or stop the broker so that other replicas take over"
            )
        elif count := directory.set_aside_count():
            problems.append(
                f"logs or segments that broker {node} has set aside or found missing: {count}. Its log has the cause."
                f" Examine *-stray and */*.damaged in {path}, and then move or delete them"
            )
    return problems


def _remedy(image: MetadataImage, brokers: Collection[int]) -> str:
    if stopped := [broker for broker in sorted(brokers) if image.broker_epoch(broker) is None]:
        return f"Start {' and '.join(f'broker {broker}' for broker in stopped)}, or check the network"
    return "Wait until the replicas have caught up, or look for a failed directory in the brokers' logs"
