"""``consistency strict`` with real servers whose CONFIG REWRITE fails. tests/simulation/sentinel has more cases."""

import shutil
from pathlib import Path

import pytest
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, TIMEOUT_S, VALKEY, Fleet, server_command, why_no

pytestmark = pytest.mark.parametrize("kind", [REDIS, pytest.param(VALKEY, marks=pytest.mark.soak)])


def strict(folder: Path, kind: str) -> Fleet:
    if reason := why_no(kind):
        pytest.skip(reason)
    return Fleet(folder, [OURS], 1, kind, lines=lambda _kind: [f"sentinel consistency strict {MASTER_NAME}"])


def written(fleet: Fleet) -> None:
    with fleet.ready().client(single_connection_client=True) as connection:
        connection.set("key", "value")
        assert connection.wait(1, 4000) == 1


def test_write_error_blocks_the_failover(kind: str, tmp_path: Path) -> None:
    fleet = strict(tmp_path, kind)
    (old, replica), (sentinel,) = fleet.servers, fleet.sentinels
    folder = tmp_path / "etc"
    folder.mkdir()
    replica.process.command = server_command(kind, replica.config.rename(folder / "server.conf"))
    with fleet:
        written(fleet)
        shutil.rmtree(folder)  # This causes a write error even for root.
        old.kill()
        wait_until(
            lambda: "cannot save its fence" in sentinel.log() or sentinel.master_address() != old.address,
            TIMEOUT_S,
            "the sentinel decides",
        )
        assert sentinel.master_address() == old.address
        folder.mkdir()
        assert fleet.switched(old).execute("GET", "key") == "value"


def test_server_without_a_config_file_is_promoted_with_an_early_warning(kind: str, tmp_path: Path) -> None:
    fleet = strict(tmp_path, kind)
    (old, replica), (sentinel,) = fleet.servers, fleet.sentinels
    settings = f"--port {replica.port} --bind {replica.host} --replicaof {old.host} {old.port}"
    replica.process.command = [replica.command()[0], *settings.split(), "--dir", str(replica.folder)]
    warning = "cannot save its role (it has no config file)"
    with fleet:
        written(fleet)
        assert f"{replica.host}:{replica.port} {warning}" in sentinel.log()
        old.kill()
        assert fleet.switched(old).execute("GET", "key") == "value"
        assert sentinel.log().count(f"{replica.port} {warning}") == 1
        assert f"{old.port} {warning}" not in sentinel.log()
