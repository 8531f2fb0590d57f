"""``quorate unit``: prints a systemd unit for a server.

The servers implement systemd's notification protocol (``runtime.process.sd_notify``). The unit does not restart after a
configuration error. It restarts indefinitely after any other failure, such as a full disk or an unresolvable name.
"""

import argparse
import os
import sys

from quorate.errors import UsageError
from quorate.runtime.process import interpreter

_SERVERS = {
    "zookeeper": "zoo.cfg",
    "kafka": "server.properties",
    "sentinel": "sentinel.conf",
    "eureka": "application.yml",
    "serve": "node.toml",
}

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
    parser.epilog = (
        "Save the output in /etc/systemd/system. The unit counts as started once the server is serving, and systemd "
        "restarts a server that fails or hangs, except after a configuration error."
    )
    parser.add_argument("server", choices=_SERVERS, help="the subcommand that runs the server")
    parser.add_argument("file", metavar="FILE", help="the server's configuration file")
    parser.add_argument("--user", metavar="NAME", default="", help="the user to run as (default: root)")


def run(arguments: argparse.Namespace) -> int:
    """Print the unit, and return 0. Raises UsageError if the configuration file does not exist."""
    file = os.path.abspath(arguments.file)
    if not os.path.isfile(file):
        raise UsageError(f"{file}: there is no such file, expected a {_SERVERS[arguments.server]}")
    words = interpreter.command("-m", "quorate", arguments.server, file)
    user = f"User={arguments.user}\n" if arguments.user else ""
    described = {"server": arguments.server, "file": file.replace("%", "%%"), "user": user}
    sys.stdout.write(_UNIT.format(command=" ".join(map(_quoted, words)), **described))
    return 0


def _quoted(word: str) -> str:
    """Quote an argument of ExecStart (systemd.service(5), COMMAND LINES)."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"' if any(character in escaped for character in " \t;'\"\\") else escaped
