#!/usr/bin/env bash
# mysqlclient: after ping(True), Connection.open is true even when the connection has been closed.
#
# The attribute then reads 257 instead of 1, and 256 instead of 0 after close(). No reconnect needs to happen. Code that
# asks "if connection.open" before it calls fileno() or thread_id() gets OperationalError 2006, for example while it
# cleans up an XA branch.
#
# Seen with mysqlclient 2.3.2 and MariaDB 10.11.19:
#   ping(): open is 1, and 0 after close()
#   ping(True): open is 257, and 256 after close()
# Workaround: call fileno(), and treat its error as "closed". Requires Debian 12, gcc, pkg-config and libmariadb-dev.
set -euo pipefail
folder=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait "$server"; }; rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check mysqlclient==2.3.2
apt-get download -qq mariadb-server-core=1:10.11.19-0+deb12u1 libaio1 liburing2 libnuma1 libpmem1 libndctl6 libdaxctl1 \
    libkmod2 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" unpacked; done

mkdir data
LD_LIBRARY_PATH=$(echo "$folder"/unpacked/usr/lib/*-linux-gnu) unpacked/usr/sbin/mariadbd --no-defaults \
    --user="$(id -un)" --datadir="$folder/data" --basedir="$folder/unpacked/usr" --socket="$folder/socket" \
    --skip-networking --skip-grant-tables --innodb-log-file-size=8M 2>/dev/null &
server=$!
until [ -S socket ]; do kill -0 "$server"; sleep 0.2; done

venv/bin/python -W ignore::DeprecationWarning - "$folder/socket" <<'PYTHON'
import sys

import MySQLdb


def open_before_and_after_close(*arguments):
    connection = MySQLdb.connect(unix_socket=sys.argv[1])
    connection.ping(*arguments)
    before = connection.open
    connection.close()
    print(f"ping({', '.join(map(str, arguments))}): open is {before}, and {connection.open} after close()")
    return before, connection.open


print("mysqlclient", MySQLdb.version_info[:3])
assert open_before_and_after_close() == (1, 0)
assert open_before_and_after_close(True) == (257, 256)
PYTHON
