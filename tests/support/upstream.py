"""The original servers, for tests of ``--upstream``."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.support import kafka, redis
from tests.support.clusters import running_ensemble
from tests.support.consul_agents import Consul
from tests.support.ensembles import THEIRS

from quorate.cluster.description import ClusterDescription
from quorate.cluster.uniform.producer import UniformCluster
from quorate.common.address import join_host_port
from quorate.testing import KafkaService
from quorate.testing.supervisor_process import SupervisorProcess


@contextmanager
def original(service: str, folder: Path, brokers: int = 2) -> Iterator[str]:
    """Run the original of a service in a new directory, and yield the value for ``--upstream``."""
    folder.mkdir()
    if service == "kafka":
        with kafka.Cluster(
            kafka.APACHE,
            folder,
            brokers,
            {"offsets.topic.num.partitions": "2", "transaction.state.log.num.partitions": "2"},
        ) as cluster:
            yield f"kafka={cluster.nodes[0].address}"
    elif service == "zookeeper":
        with running_ensemble(THEIRS, folder) as hosts:
            yield f"zookeeper={hosts}"
    elif service == "consul":
        with Consul(folder) as agent:
            yield f"consul={agent.http}"
    else:
        with redis.Fleet(folder, [redis.REDIS] * 2, replicas=1) as fleet:
            master = fleet.ready()
            yield f"{service}={join_host_port(*(master if service == 'redis' else fleet.sentinels[0]).address)}"


def start_proxies(*values: str) -> SupervisorProcess:
    """Start a proxy for each value of ``--upstream``."""
    upstream = {name: addresses.split(",") for name, addresses in (value.split("=") for value in values)}
    return SupervisorProcess(ClusterDescription([UniformCluster(upstream=upstream)]))


@contextmanager
def proxied_kafka(upstream: str) -> Iterator[KafkaService]:
    """Put the proxy for fault rules in front of a cluster, which is given as ``kafka=HOST:PORT``."""
    with (
        closing(start_proxies(upstream)) as supervisor,
        closing(supervisor.connect()) as service_set,
    ):
        yield service_set.get(KafkaService)
