"""The command-line entry point: exit statuses, one-line errors and imported modules."""

import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

import quorate.builds

pytestmark = pytest.mark.slow


def run(*words: str) -> tuple[int, str, str]:
    done = subprocess.run(
        [sys.executable, "-m", "quorate", *words],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        stdin=subprocess.DEVNULL,
    )
    return done.returncode, done.stdout, done.stderr


def test_version() -> None:
    assert run("--version") == (0, f"quorate {quorate.__version__} ({quorate.builds.running()} build)\n", "")


def test_help_names_every_command() -> None:
    status, out, _ = run("--help")
    assert status == 0
    assert all(name in out for name in ("up", "zookeeper", "status"))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "COMMAND"),
        (["nope"], "invalid choice: 'nope'"),
        (["up", "--nodes", "2"], "--nodes: invalid choice: "),
        (["up", "--services", "etcd"], "there is no service 'etcd'; the services are: zookeeper"),
        (["up", "--port-base", "65530"], "--port-base must be from 1 to"),
        (["up", "--data-dir", "/dev/null"], "/dev/null cannot be the data folder: it is a file"),
        (["up", "--data-dir", "/dev/null/data"], "the data folder /dev/null/data cannot be used: not a directory"),
        (["up", "--data-dir", "/usr"], "the data folder /usr is not empty and was not made by quorate"),
        (["up", "--services", "kafka=6"], "--services kafka: expected a number from 1 to 5, found '6'"),
        (["up", "--services", "consul=1,registry=3"], "--services: consul is given both 1 and 3 members"),
        (["up", "--services", "kv", "--port", "kafka=1"], "--port: 'kafka' is not started; add it to --services"),
        (["up", "--set", "kafka"], "--set number 1 is invalid, expected SERVICE.KEY=VALUE"),
        (["up", "--set", "kafka.node.id=7"], "--set kafka.node.id: `quorate up` manages this setting"),
        (["up", "--services", "kv", "--set", "kafka.a=1"], "--set kafka.a: kafka is not started"),
        (["up", "--temporary", "--data-dir", "/dev/null"], "--temporary: /dev/null exists"),
        (["sentinel"], "SENTINEL.CONF"),
        (["zookeeper", "/dev/null/zoo.cfg"], "/dev/null/zoo.cfg: cannot be read: not a directory"),
        (["txn"], "ACTION"),
        (["txn", "list"], "no configuration: name a file with --config or in $QUORATE_TXN"),
        (["txn", "list", "--config", "/nowhere.toml"], "/nowhere.toml: cannot be read: no such file or directory"),
        (["txn", "resolve", "x", "--config", "x"], "one of the arguments --abort --commit --acknowledge is required"),
        (["status", "--data-dir", "/usr"], "no `quorate up` runs with the data folder /usr"),
        (["logs", "--data-dir", "/usr"], "/usr is not a data folder of `quorate up`"),
        (["status", "localhost:x"], "'localhost:x' is not an address, expected HOST:PORT"),
        (["status", "localhost:1:2"], "is not an address"),
        (["status", "localhost:1", "--timeout", "0"], "the timeout must be"),
    ],
)
def test_usage_error_is_one_line_with_status_2(words: list[str], message: str) -> None:
    status, out, err = run(*words)
    assert (status, out) == (2, "")
    assert err.startswith("quorate: ")
    assert err.count("\n") == 1
    assert message in err


def test_busy_port_is_the_only_error_reported(tmp_path: Path) -> None:
    """Start-up aborts during recovery of the data folder, which must not be reported as a storage error."""
    config = tmp_path / "zoo.cfg"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        data = tmp_path / "data"
        config.write_text(f"dataDir={data}\nclientPort={port}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n")
        status, out, err = run("zookeeper", str(config))
    # conda-forge's Python lacks some calls, which every server logs at its start.
    err = re.sub(r".* INFO .*fallbacks are in use\n", "", err)
    assert (status, out, err) == (75, "", f"quorate: cannot listen on 127.0.0.1:{port}: address already in use\n")


def test_configuration_error_names_the_line(tmp_path: Path) -> None:
    path = tmp_path / "zoo.cfg"
    path.write_text("dataDir=/data\ntickTime=5 ms\n")
    assert run("zookeeper", str(path)) == (
        2,
        "",
        f"quorate: {path}:2: tickTime is '5 ms', expected a whole number from 1 to 2147483647\n",
    )


def imported(*words: str) -> set[str]:
    """Return the modules that are loaded after the command ends with a usage error."""
    code = "import sys; from quorate.cli.main import main; main(sys.argv[1:]); print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", code, *words],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        stdin=subprocess.DEVNULL,
    )
    return set(done.stdout.split())


def test_a_command_loads_no_other_command() -> None:
    """A member must not spend start-up time on modules that it does not use."""
    member = imported("zookeeper", "/dev/null/zoo.cfg")
    assert "quorate.servers.zookeeper.config.parser" in member
    assert not member & {
        "quorate.cli.commands.up",
        "quorate.cli.commands.status",
        "ctypes",
        "subprocess",
        "json",
        "difflib",
    }
    assert "quorate.cli.suggestions" not in member
    status = imported("status", "localhost:x")
    assert "quorate.cli.commands.status" in status
    assert not status & {"quorate.cli.commands.up", "quorate.cli.commands.zookeeper", "asyncio", "uvloop"}


def test_systemd_unit(tmp_path: Path) -> None:
    config = tmp_path / "my 100% zoo.cfg"
    config.write_text("dataDir=/data\n")
    status, out, _ = run("unit", "zookeeper", str(config), "--user", "zookeeper")
    assert status == 0
    escaped = str(config).replace("%", "%%")
    python = f'"{sys.executable}"' if " " in sys.executable else sys.executable
    assert f'ExecStart={python} -P -m quorate zookeeper "{escaped}"\nUser=zookeeper\nWatchdogSec=30\n' in out
    assert "\nStartLimitIntervalSec=0\n\n[Service]\n" in out, "or systemd gives up after five quick starts"
    missing = tmp_path / "none.conf"
    assert run("unit", "sentinel", str(missing)) == (
        2,
        "",
        f"quorate: {missing}: there is no such file, expected a sentinel.conf\n",
    )
