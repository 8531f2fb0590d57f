"""The data folder of ``quorate up``: ownership, lock, ports and configuration files."""

import json
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from tests.support.processes import free_row

from quorate.cluster import ownership
from quorate.cluster.data_dir import LOCK, MARKER, PORTS_SPANNED, DataFolder, Ports, recorded_ports
from quorate.cluster.services import ClusterOptions
from quorate.errors import UsageError
from quorate.node.store import config as node_config
from quorate.servers.sentinel.config import file as sentinel_conf
from quorate.servers.zookeeper.config import environment

OFFSETS = (0, 10, 20, 30, 40, 45, 50, 55, 60, 65, 70, 80, 90, 100, 110)
"""The offsets of the first members' ports from --port-base."""


def opened(path: Path) -> DataFolder:
    return DataFolder(str(path))


def closed(folder: DataFolder) -> None:
    os.close(folder.lock)


def written(path: Path, nodes: int | None = None, base: int | None = None, master: str = "mymaster") -> Ports:
    folder = DataFolder(str(path), ClusterOptions({"sentinel": {"master-name": master}}))
    folder.choose_ports(nodes, base)
    folder.write()
    closed(folder)
    return folder.ports


def all_of(ports: Ports) -> list[int]:
    return [port for members in ports.values() for member in members for port in member.values()]


def open_error(path: Path) -> str:
    with pytest.raises(UsageError) as caught:
        opened(path)
    return str(caught.value)


@pytest.mark.slow
def test_zookeeper_configuration_is_valid(tmp_path: Path) -> None:
    path = tmp_path / "new" / "dätä 1"
    ports = written(path, 5)
    assert len(set(all_of(ports))) == 75
    for number in range(1, 6):
        config = environment.load(str(path / "zookeeper" / str(number) / "zoo.cfg"))
        assert config.warnings == []
        assert config.my_id == number
        assert config.data_dir == str(path / "zookeeper" / str(number))
        assert config.client_address == ("127.0.0.1", ports["zookeeper"][number - 1]["client"])
        assert (config.admin_enabled, config.admin_snapshot, config.admin_restore) == (True, False, False)
        assert config.admin_address == ("127.0.0.1", ports["zookeeper"][number - 1]["admin"])
        assert [(server.quorum.port, server.election.port) for server in config.ensemble.servers] == [
            (member["quorum"], member["election"]) for member in ports["zookeeper"]
        ]


@pytest.mark.slow
def test_one_member_is_standalone(tmp_path: Path) -> None:
    written(tmp_path, 1)
    config = environment.load(str(tmp_path / "zookeeper" / "1" / "zoo.cfg"))
    assert config.standalone
    assert config.ensemble.servers == ()


@pytest.mark.slow
def test_a_relative_folder_gives_absolute_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    written(Path("data"))
    assert environment.load("data/zookeeper/3/zoo.cfg").data_dir == str(tmp_path / "data" / "zookeeper" / "3")


@pytest.mark.slow
def test_ports_and_size_are_kept(tmp_path: Path) -> None:
    first = written(tmp_path, 1)
    assert written(tmp_path) == first
    assert written(tmp_path, 1) == first
    folder = opened(tmp_path)
    with pytest.raises(UsageError, match=r"holds an ensemble of 1; start it with --nodes 1"):
        folder.choose_ports(3, None)
    closed(folder)


@pytest.mark.slow
def test_port_base_overrides_recorded_ports(tmp_path: Path) -> None:
    written(tmp_path, 3)
    base = free_row(PORTS_SPANNED)
    found = written(tmp_path, None, base)
    assert sorted(all_of(found)) == [base + offset + number for offset in OFFSETS for number in range(3)]
    assert [member["client"] for member in found["zookeeper"]] == [base, base + 1, base + 2]


@pytest.mark.slow
def test_default_ports_are_used_if_free(tmp_path: Path) -> None:
    base = free_row(PORTS_SPANNED)
    found, messages = [], []
    for name in ("one", "two"):
        folder = opened(tmp_path / name)
        messages += folder.choose_ports(1, None, base)
        found.append(folder.ports["zookeeper"][0]["client"])
        closed(folder)
    # The first folder reserves the ports, although its members do not listen yet.
    assert found[0] == base
    assert found[1] != base
    (message,) = messages
    assert message.startswith(f"the default ports from {base} are unavailable (another `quorate up` has reserved them)")


@pytest.mark.slow
def test_default_ports_do_not_depend_on_the_temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another user's files in that folder cannot be opened."""
    monkeypatch.setattr(tempfile, "tempdir", os.devnull)
    base, folder = free_row(PORTS_SPANNED), opened(tmp_path)
    assert folder.choose_ports(1, None, base) == []
    closed(folder)
    assert folder.ports["zookeeper"][0]["client"] == base


@pytest.mark.slow
def test_busy_default_port_is_named(tmp_path: Path) -> None:
    base, folder = free_row(PORTS_SPANNED), opened(tmp_path)
    with socket.create_server(("127.0.0.1", base + 40)):
        assert folder.choose_ports(1, None, base) == [
            f"the default ports from {base} are unavailable (port {base + 40}: address already in use); "
            f"this data folder keeps other ports until it is started with --port-base {base}"
        ]
    closed(folder)


@pytest.mark.slow
def test_busy_port_of_port_base_is_rejected(tmp_path: Path) -> None:
    folder = opened(tmp_path)
    base = free_row(PORTS_SPANNED)
    with socket.create_server(("127.0.0.1", base + 21)):
        wanted = f"port {base + 21} of --port-base {base} is unavailable: address already in use"
        with pytest.raises(UsageError, match=wanted):
            folder.choose_ports(3, base)
    closed(folder)
    assert not (tmp_path / MARKER).exists()


@pytest.mark.slow
def test_only_the_busy_recorded_port_is_replaced(tmp_path: Path) -> None:
    before = written(tmp_path, 3)
    taken = before["zookeeper"][1]["client"]
    with socket.create_server(("127.0.0.1", taken)):
        folder = opened(tmp_path)
        changes = folder.choose_ports(None, None)
        closed(folder)
    assert len(changes) == 1
    assert changes[0].startswith(
        f"zookeeper/2: the client port {taken} is unavailable (address already in use); it is now "
    )
    assert folder.ports["kv"] == before["kv"]
    assert len(set(all_of(folder.ports)) - set(all_of(before))) == 1
    assert folder.ports["zookeeper"][1]["client"] != taken


def test_a_foreign_folder_is_never_touched(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("mine")
    assert "is not empty and was not made by quorate; name another with --data-dir" in open_error(tmp_path)
    assert [entry.name for entry in tmp_path.iterdir()] == ["thesis.txt"]


@pytest.mark.slow
def test_folder_with_only_a_stale_lock_is_accepted(tmp_path: Path) -> None:
    ownership.adopt(str(tmp_path))
    (tmp_path / LOCK).write_text("")
    (tmp_path / "lost+found").mkdir()
    assert len(written(tmp_path)["kv"]) == 3


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "[]",
        '{"layout": 4}',
        '{"layout": 4, "started": [], "ports": {}, "members": {"../..": ""}}',
        '{"layout": 4, "ports": {"kv": [{"client": 1}]}}',
        *[
            json.dumps({"layout": 4, "started": [], "ports": ports})
            for ports in (5, {"kv": 5}, {"kv": [{"client": "a"}]})
        ],
    ],
)
def test_a_damaged_marker_is_refused(tmp_path: Path, text: str) -> None:
    ownership.adopt(str(tmp_path))
    (tmp_path / MARKER).write_text(text)
    assert "is damaged" in open_error(tmp_path)


@pytest.mark.slow
def test_unstarted_services_have_no_recorded_members(tmp_path: Path) -> None:
    folder = opened(tmp_path)
    folder.choose_ports(1, None)
    folder.write(["zookeeper", "redis"])
    assert [name for name, members in recorded_ports(str(tmp_path)).items() if members] == ["zookeeper", "redis"]
    folder.mark(["zookeeper"])  # no Redis server was found
    closed(folder)
    assert [name for name, members in recorded_ports(str(tmp_path)).items() if members] == ["zookeeper"]
    assert written(tmp_path) == folder.ports, "torphan ports are kept"


@pytest.mark.slow
def test_kv_configuration_is_valid(tmp_path: Path) -> None:
    ports = written(tmp_path, 3)
    for number in (1, 2, 3):
        config = node_config.load(str(tmp_path / "kv" / str(number) / "node.toml"))
        assert config is not None
        assert config.sid == number
        assert config.data_dir == str(tmp_path / "kv" / str(number) / "data")
        assert [member.addresses for member in config.members] == [
            {
                "peer": f"127.0.0.1:{other['peer']}",
                "client": f"127.0.0.1:{other['client']}",
                "http": f"127.0.0.1:{other['http']}",
            }
            for other in ports["kv"]
        ]


@pytest.mark.parametrize("name", ["mymaster", "shop.eu+1"])
def test_sentinel_state_selects_master_after_change_of_port_and_name(tmp_path: Path, name: str) -> None:
    """``up`` learns of failovers only from the sentinels' state files. Here the second sentinel knows the newer one."""
    before = written(tmp_path, 3)
    servers = [ports["server"] for ports in before["redis"]]
    for number, (epoch, port) in enumerate([(1, servers[1]), (2, servers[2])], 1):
        (tmp_path / "sentinel" / str(number) / "state.conf").write_text(
            f"sentinel monitor mymaster 127.0.0.1 {port} 2\nsentinel config-epoch mymaster {epoch}\n"
            f"sentinel known-replica mymaster 127.0.0.1 {servers[0]}\n"
        )
    ports = written(tmp_path, None, free_row(PORTS_SPANNED), name)
    moved = [member["server"] for member in ports["redis"]]
    assert not set(moved) & set(servers)
    configs = [(tmp_path / "redis" / str(number) / "redis.conf").read_text() for number in (1, 2, 3)]
    assert [f"replicaof 127.0.0.1 {moved[2]}\n" in config for config in configs] == [True, True, False]
    (second,) = sentinel_conf.load(str(tmp_path / "sentinel" / "2" / "sentinel.conf")).config.masters.values()
    assert (second.port, second.config_epoch, second.replicas) == (moved[2], 2, [("127.0.0.1", moved[0])])
    assert sentinel_conf.load(str(tmp_path / "sentinel" / "3" / "sentinel.conf")).config.masters[name].port == moved[2]


@pytest.mark.parametrize("layout", [1, 2])
def test_another_layout_is_refused_and_left_unchanged(tmp_path: Path, layout: int) -> None:
    marker, text = tmp_path / MARKER, json.dumps({"layout": layout, "zookeeper": [{"client": 2181}]})
    ownership.adopt(str(tmp_path))
    marker.write_text(text)
    assert open_error(tmp_path) == f"{marker} has layout {layout}, expected 4; name another folder with --data-dir"
    assert {file: file.read_text() for file in tmp_path.iterdir() if file.is_file()} == {marker: text}


def test_concurrent_use_is_rejected(tmp_path: Path) -> None:
    folder = opened(tmp_path)
    assert open_error(tmp_path) == f"the data folder {tmp_path} is already in use by process {os.getpid()}"
    closed(folder)
    closed(opened(tmp_path))


def test_waits_for_orphans_that_hold_the_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The ``up`` that locked the folder has exited, but a process that inherited the lock is still running."""
    gone = subprocess.Popen([sys.executable, "-c", ""])
    gone.wait()
    lock = opened(tmp_path).lock
    os.ftruncate(lock, 0)
    os.pwrite(lock, f"{gone.pid}\n".encode(), 0)
    orphan = subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[lock])
    os.close(lock)
    assert orphan.stdin is not None
    waits = []

    def wait(seconds: float) -> None:
        waits.append(seconds)
        orphan.communicate()

    monkeypatch.setattr("quorate.cluster.data_dir.time.sleep", wait)
    try:
        closed(opened(tmp_path))
        assert len(waits) == 1
    finally:
        orphan.kill()
        orphan.communicate()


def test_only_a_service_that_never_ran_can_change_its_size(tmp_path: Path) -> None:
    folder = opened(tmp_path)
    folder.choose_ports(None, None, sizes={"kafka": 1})
    folder.write(["kafka"])
    closed(folder)
    folder = opened(tmp_path)
    with pytest.raises(UsageError, match=r"kafka in .* holds an ensemble of 1; start it with --services kafka=1"):
        folder.choose_ports(None, None, sizes={"kafka": 3})
    folder.choose_ports(None, None, sizes={"kafka": None, "zookeeper": 5, "redis": 2})
    closed(folder)
    assert [len(folder.ports[name]) for name in ("kafka", "zookeeper", "redis", "kv")] == [1, 5, 2, 3]
    assert len(set(all_of(folder.ports))) == len(all_of(folder.ports))


@pytest.mark.slow
def test_a_given_port_displaces_a_recorded_one(tmp_path: Path) -> None:
    base = free_row(PORTS_SPANNED)
    written(tmp_path, 3, base)
    folder = opened(tmp_path)
    with pytest.raises(UsageError, match=f"port {base + 2} for kafka .member 1. is unavailable: it is also given to"):
        folder.choose_ports(None, None, fixed={"zookeeper": base, "kafka": base + 2})
    with pytest.raises(UsageError, match="--port kafka/4: there is no such member"):
        folder.choose_ports(None, None, fixed={"kafka/4": base})
    assert len(folder.choose_ports(None, None, fixed={"kafka": base})) == 3
    closed(folder)
    assert [member["client"] for member in folder.ports["kafka"]] == [base, base + 1, base + 2]
    assert len(set(all_of(folder.ports))) == len(all_of(folder.ports))
