"""The command table is complete and consistent with the handlers."""

import pytest
from tests.servers.unit.sentinel.client_bench import Bench

from quorate.servers.sentinel.commands.dispatch import HANDLERS
from quorate.servers.sentinel.protocol.resp import ReplyError
from quorate.servers.sentinel.server.command_table import ALL, COMMANDS

pytestmark = pytest.mark.slow


def test_every_command_has_a_handler() -> None:
    containers = {name for name, command in COMMANDS.items() if command.subcommands}
    assert set(HANDLERS) == set(ALL) - containers | {"command"}


def test_command_count_and_list_sizes() -> None:
    client = Bench().client()
    count, names = client.execute("command count", "command list")
    assert count == 15
    assert isinstance(names, list)
    assert len(names) == 72


def test_newer_commands_work_although_unlisted() -> None:
    client = Bench().client()
    old = client.execute("sentinel master m", "sentinel get-master-addr-by-name m", "sentinel masters")
    assert client.execute("sentinel primary m", "sentinel get-primary-addr-by-name m", "sentinel primaries") == old
    assert client.execute("client setinfo lib-name x", "client setinfo lib-name é", "client setinfo x y") == [
        "OK",
        ReplyError("ERR lib-name cannot contain spaces, newlines or special characters."),
        ReplyError("ERR Unrecognized option 'x'"),
    ]


def test_help_and_docs_come_from_the_table() -> None:
    client = Bench().client()
    for container in ("acl", "client", "command", "sentinel"):
        (lines,) = client.execute(f"{container} help")
        assert isinstance(lines, list)
        shown = {str(line).split()[0].lower() for line in lines[1::2]}
        assert shown == {name.partition("|")[2] for name in HANDLERS if name.startswith(f"{container}|")}
    client.execute("hello 3")
    (docs,) = client.execute("command docs sentinel|set")
    assert isinstance(docs, dict)
    assert docs[b"sentinel|set"][b"arguments"][1] == {  # type: ignore[index, call-overload]
        b"name": b"option_value",
        b"type": b"block",
        b"flags": ["multiple"],
        b"arguments": [{b"name": b"option", b"type": b"string"}, {b"name": b"value", b"type": b"string"}],
    }


def test_info_has_the_sentinel_sections() -> None:
    client = Bench().client()
    (text,) = client.execute("info")
    assert isinstance(text, bytes)
    assert [line for line in text.split(b"\r\n") if line.startswith(b"#")] == [
        b"# Server",
        b"# Clients",
        b"# Stats",
        b"# CPU",
        b"# Sentinel",
    ]
    assert text.endswith(b"\r\nmaster0:name=m,status=ok,address=10.0.0.1:6379,slaves=0,sentinels=1\r\n")
