"""Commands read their secrets without exposing them to other users of the machine."""

import argparse
import socket
import sys
from pathlib import Path

import psutil
import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess

from quorate.cli.commands import registry
from quorate.cli.main import main

SECRET = "s3cr3t"


@pytest.mark.parametrize(
    "words", [f"registry list --address {{}} --token={SECRET}", f"lock --address {{}} --token {SECRET} name true"]
)
def test_token_is_hidden_from_process_list(tmp_path: Path, words: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT_S)
        address = f"127.0.0.1:{server.getsockname()[1]}"
        given = words.format(f"{address} --timeout {TIMEOUT_S}").split()
        command = ServerProcess([sys.executable, "-m", "quorate", *given], tmp_path / "log")
        command.start()
        try:
            with server.accept()[0] as connection:
                assert SECRET.encode() in connection.recv(1 << 16)
                shown = " ".join(psutil.Process(command.pid).cmdline())
        finally:
            command.kill()
    assert address in shown
    assert SECRET not in shown + command.output()


def test_token_precedence_matches_consul(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def token(*words: str) -> str:
        parser = argparse.ArgumentParser()
        registry.connection_arguments(parser)
        return registry.token_of(parser.parse_args(words))

    for name in ("first", "third"):
        (tmp_path / name).write_text(f"{name}\n")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "fourth")
    assert token() == "fourth"
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(tmp_path / "third"))
    assert token() == "third"
    assert token("--token", "second") == "second"
    assert token("--token", "second", "--token-file", str(tmp_path / "first")) == "first"


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("sentinel", f'requirepass "{SECRET}'),
        ("registry list --address 127.0.0.1:1 --token-file", f"{SECRET}\n{SECRET}"),
        ("txn list --config", f'password = "{SECRET}'),
        ("serve", f'[acl.tokens]\ninitial_management = ["{SECRET}"]\n[node]\nid = 1'),
    ],
)
def test_errors_do_not_leak_secrets(tmp_path: Path, capsys: pytest.CaptureFixture[str], words: str, text: str) -> None:
    file = tmp_path / "file"
    file.write_text(text)
    assert main([*words.split(), str(file)]) == 2
    output = capsys.readouterr().err
    assert str(file) in output
    assert SECRET not in output
