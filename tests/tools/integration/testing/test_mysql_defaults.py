"""Under ``quorate run``, the defaults of the real clients do not lead to the user's own MySQL or MariaDB."""

import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from tests.support import databases
from tests.support.limits import TIMEOUT_S

pytestmark = pytest.mark.slow

NO_SOCKET = "/dev/null/use-127.0.0.1-in-place-of-localhost"


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := databases.why_no_mariadb():
        pytest.skip(reason)
    monkeypatch.setenv("PATH", os.path.dirname(databases.MariaDB.program("mariadbd")), prepend=os.pathsep)
    monkeypatch.setenv("XDG_CACHE_HOME", os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache"))
    monkeypatch.setenv("HOME", str(tmp_path))


def run(*command: str) -> str:
    quorate = [sys.executable, "-m", "quorate", "run", "--services=mariadb", "--"]
    done = subprocess.run([*quorate, *command], capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    return done.stderr + done.stdout


def test_localhost_does_not_lead_to_the_users_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, socket.socket(socket.AF_UNIX) as own:
        own.bind(f"{folder}/socket")
        own.listen()
        own.setblocking(False)
        for name in "MYSQL_UNIX_PORT", "MARIADB_UNIX_PORT":
            monkeypatch.setenv(name, f"{folder}/socket")
        output = run("mariadb", "--no-defaults", "--connect-timeout=1", "--host=localhost", "--execute=select 1")
        with pytest.raises(BlockingIOError):
            own.accept()
    assert NO_SOCKET in output


def test_the_socket_in_the_systems_option_file_is_overridden() -> None:
    options = run("mariadb", "--print-defaults").split()
    assert [option for option in options if option.startswith("--socket=")][-1:] == [f"--socket={NO_SOCKET}"]


def test_the_client_reaches_the_cluster_with_its_option_files() -> None:
    script = 'mariadb --host="$MYSQL_HOST" --port="$MYSQL_PORT" -u "$MYSQL_USER" -Ne "select 6 * 7"'
    assert run("sh", "-c", script).split()[-1] == "42"


@pytest.mark.compat
def test_the_saved_logins_of_mysql_are_not_read(tmp_path: Path) -> None:
    if reason := databases.why_no_mysql():
        pytest.skip(reason)
    # The format of mysql_config_editor: 4 unused bytes, a key of 20 bytes, and each encrypted line after its length.
    content, cipher = bytes(24), Cipher(algorithms.AES(bytes(16)), modes.ECB()).encryptor()
    for line in b"[client]\n", b"user = saved\n":
        content += (16).to_bytes(4, "little") + cipher.update(line.ljust(16, bytes([16 - len(line)])))
    (tmp_path / ".mylogin.cnf").write_bytes(content)
    (tmp_path / ".mylogin.cnf").chmod(0o600)
    command = [str(databases.INSTALLED / databases.MYSQL_LTS / "bin/my_print_defaults"), "--no-defaults", "client"]
    assert subprocess.check_output(command, text=True) == "--user=saved\n"
    (only_line,) = run(*command).splitlines()
    assert only_line.startswith("quorate: warning: the application sent no request to mysql")
    assert run(command[0], "client").split()[-1] == f"--socket={NO_SOCKET}"
