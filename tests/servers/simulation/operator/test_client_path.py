"""``quorate status`` fails if a client would, although every member reports that it is healthy."""

import time
from pathlib import Path

import pytest
from tests.support.corruption import flip_bit
from tests.support.kafka import CLUSTER_ID
from tests.support.random_operator.clusters import CLUSTERS
from tests.support.random_operator.model import Operator
from tests.support.random_operator.virtual import VirtualSystem

from lab.simulation.system.kernel import Kernel
from quorate.runtime.disk.file_disk import FileDisk

pytestmark = pytest.mark.slow

BROKER = """
process.roles=broker,controller
node.id=1
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:9093
listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
"""


@pytest.mark.patches
@pytest.mark.parametrize("cluster", ["zookeeper-standalone", "zookeeper", "store", "consul"])
def test_disks_that_hang(cluster: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    driver = CLUSTERS[cluster](tmp_path, VirtualSystem())
    with Operator(driver), monkeypatch.context() as patch:
        assert driver.wait(driver.green)
        patch.setattr(FileDisk, "_next_batch", lambda *_: None)
        began = time.monotonic()
        assert not driver.green()
        assert time.monotonic() - began < 3  # The clock is virtual, and --timeout is 1.
        assert "a test request failed" in driver.messages(1)


@pytest.mark.parametrize(
    ("port", "setting", "problem"),
    [
        (9092, "", ""),
        (9094, "", "advertised.listeners of broker 1 leads to 127.0.0.1:9094"),
        (9092, "offsets.topic.replication.factor=3", "joined, because offsets.topic.replication.factor is 3"),
        (9092, "transaction.state.log.replication.factor=3", "no transaction can start"),
    ],
)
def test_kafka_settings(port: int, setting: str, problem: str, tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text(f"{BROKER}log.dirs={tmp_path}/logs\nadvertised.listeners=PLAINTEXT://127.0.0.1:{port}\n{setting}\n")
    with Kernel() as kernel:
        assert kernel.run(["format", "kafka", str(file), "--new-cluster"]).returncode == 0
        kernel.spawn(["kafka", str(file)], tmp_path / "log")
        assert kernel.run(["status", "--members-only", "--wait", "30", "127.0.0.1:9092"]).returncode == 0
        done = kernel.run(["status", "127.0.0.1:9092"])
    is_warning = setting.startswith("transaction.")  # Most applications use no transactions.
    assert done.returncode == bool(problem and not is_warning)
    assert problem in (done.stderr if is_warning else done.stdout)
    assert not list(tmp_path.glob("logs/__consumer_offsets-*"))
    assert not list(tmp_path.glob("logs/__transaction_state-*"))
    assert not kernel.failures


@pytest.mark.parametrize(("min_isr", "problem"), [(1, ""), (2, "transaction.state.log.min.isr is 2")])
def test_internal_topics_with_a_stopped_broker(min_isr: int, problem: str, tmp_path: Path) -> None:
    shared = f"{BROKER.replace('factor=1', 'factor=2')}transaction.state.log.min.isr={min_isr}\n"
    second = "process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://127.0.0.1:9094\n"
    with Kernel() as kernel:
        for name, own, mode in (("first", "", "--new-cluster"), ("second", second, "--join")):
            file = tmp_path / f"{name}.properties"
            file.write_text(f"{shared}{own}log.dirs={tmp_path}/{name}\n")
            assert kernel.run(["format", "kafka", str(file), mode, "--cluster-id", CLUSTER_ID]).returncode == 0
            broker = kernel.spawn(["kafka", str(file)], tmp_path / f"{name}.log")
        assert kernel.run(["status", "--wait", "30", "127.0.0.1:9092,127.0.0.1:9094"]).returncode == 0
        broker.kill()
        time.sleep(30)  # The clock is virtual.
        done = kernel.run(["status", "127.0.0.1:9092"])
    assert done.returncode == bool(problem), done
    assert problem in done.stdout


@pytest.mark.patches
def test_kafka_log_directory_that_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "server.properties"
    file.write_text(f"{BROKER}log.dirs={tmp_path}/logs\nmetadata.log.dir={tmp_path}/metadata\n")
    submit = FileDisk.submit
    with Kernel() as kernel, monkeypatch.context() as patch:
        assert kernel.run(["format", "kafka", str(file), "--new-cluster"]).returncode == 0
        kernel.spawn(["kafka", str(file)], tmp_path / "log")
        assert kernel.run(["status", "--wait", "30", "127.0.0.1:9092"]).returncode == 0
        patch.setattr(FileDisk, "submit", lambda disk, *rest: disk.root.endswith("/logs") or submit(disk, *rest))
        created = kernel.run(["topic", "create", "orders", "--bootstrap-server", "127.0.0.1:9092"])
        assert created.returncode == 0, created
        time.sleep(30)  # The clock is virtual.
        done = kernel.run(["status", "127.0.0.1:9092"])
    assert done.returncode == 1
    assert "has not completed a write" in done.stdout


def test_zookeeper_that_requires_a_login_is_healthy(tmp_path: Path) -> None:
    jaas, file = tmp_path / "jaas.conf", tmp_path / "zoo.cfg"
    jaas.write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a="b"; };')
    file.write_text(
        f"clientPort=2181\ndataDir={tmp_path}/data\nsessionRequireClientSASLAuth=true\n"
        "authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
        f"java.security.auth.login.config={jaas}\n"
    )
    with Kernel() as kernel:
        kernel.spawn(["zookeeper", str(file)], tmp_path / "log")
        done = kernel.run(["status", "--wait", "5", "127.0.0.1:2181"])
    assert done.returncode == 0, done


def test_damaged_zookeeper_snapshot_is_a_problem_while_it_exists(tmp_path: Path) -> None:
    file, status = tmp_path / "zoo.cfg", ["status", "--wait", "5", "127.0.0.1:2181"]
    file.write_text(f"clientPort=2181\ndataDir={tmp_path}/data\n")
    with Kernel() as kernel:
        server = kernel.spawn(["zookeeper", str(file)], tmp_path / "log")
        assert kernel.run(status).returncode == 0  # Its session adds two transactions to the log.
        server.kill()
        server.wait()
        damaged = tmp_path / "data/version-2/snapshot.1"
        damaged.write_bytes(damaged.with_suffix(".0").read_bytes())
        flip_bit(damaged, 40)
        kernel.spawn(["zookeeper", str(file)], tmp_path / "log")
        done = kernel.run(status)
        assert done.returncode == 1
        assert "damaged snapshot dataDir/version-2/snapshot.1" in done.stdout
        damaged.unlink()
        assert kernel.run(status).returncode == 0


def test_consul_client_is_healthy_only_with_a_server(tmp_path: Path) -> None:
    def agent(number: int) -> list[str]:
        flags = f"-node=n{number} -bind=127.0.0.1 -dns-port=-1 -http-port=850{number} -serf-lan-port=830{number}"
        return ["consul", "agent", f"-data-dir={tmp_path}/{number}", *flags.split()]

    with Kernel() as kernel:
        server = kernel.spawn([*agent(1), "-server", "-bootstrap-expect=1"], tmp_path / "server.log")
        kernel.spawn([*agent(2), "-retry-join=127.0.0.1:8301"], tmp_path / "client.log")
        done = kernel.run(["status", "--wait", "30", "127.0.0.1:8501,127.0.0.1:8502"])
        assert done.returncode == 0, done
        assert "127.0.0.1:8502  client" in done.stdout
        server.kill()
        time.sleep(30)  # The clock is virtual.
        done = kernel.run(["status", "127.0.0.1:8502"])
    assert done.returncode == 1
    assert "this client agent has no server" in done.stdout
