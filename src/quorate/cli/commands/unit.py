"""``quorate unit``: a systemd unit for one of our servers.

The members speak systemd's protocol (``runtime.process.sd_notify``). A configuration that cannot work is not tried again; anything else is, for as long as it takes:
a full disk, or names that the network does not know yet.
"""

import argparse
import os
import sys

from quorate.errors import UsageError

_SERVERS = {"zookeeper": "zoo.cfg", "kafka": "server.properties", "sentinel": "sentinel.conf", "serve": "node.toml"}

_UNIT = """\
[Unit]
Description=quorate {server} {file}
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
{user}WatchdogSec=30
TimeoutStartSec=infinity
Restart=always
RestartSec=1
RestartPreventExitStatus=2

[Install]
WantedBy=multi-user.target
"""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("server", choices=_SERVERS, help="as in `quorate SERVER FILE`")
    parser.add_argument("file", metavar="FILE", help="its configuration file")
    parser.add_argument("--user", metavar="NAME", default="", help="whom it runs as (default: root)")


def run(arguments: argparse.Namespace) -> int:
    """Raises UsageError if there is no such file."""
    file = os.path.abspath(arguments.file)
    if not os.path.isfile(file):
        raise UsageError(f"{file}: there is no such file, expected a {_SERVERS[arguments.server]}")
    words = [sys.executable, "-m", "quorate", arguments.server, file]
    user = f"User={arguments.user}\n" if arguments.user else ""
    described = {"server": arguments.server, "file": file.replace("%", "%%"), "user": user}
    sys.stdout.write(_UNIT.format(command=" ".join(map(_quoted, words)), **described))
    return 0


def _quoted(word: str) -> str:
    """As a word of ExecStart: see systemd.service(5), COMMAND LINES."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"' if any(character in escaped for character in " \t;'\"\\") else escaped
