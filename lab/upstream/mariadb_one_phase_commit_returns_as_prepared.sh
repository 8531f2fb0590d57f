#!/usr/bin/env bash
# MariaDB: with a binary log, an acknowledged XA COMMIT ... ONE PHASE is a prepared branch after the server is killed.
#
# The client never sent XA PREPARE, so its transaction manager has no decision for the branch. One that presumes abort
# rolls it back, and the acknowledged row is lost. This happens with sync_binlog=1 and innodb_flush_log_at_trx_commit=1.
# The window lasts until InnoDB next flushes its log. The script widens it with innodb_flush_log_at_timeout.
#
# Seen with MariaDB 10.11.19:
#   without a binary log: 1 rows, 0 prepared branches
#   with a binary log: 0 rows, 1 prepared branches
# Workaround: write a marker row in such a branch, and commit a recovered branch that has it. Requires Debian 12.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check PyMySQL==1.2.4
apt-get download -qq mariadb-server-core=1:10.11.19-0+deb12u1 libaio1 liburing2 libnuma1 libpmem1 libndctl6 libdaxctl1 \
    libkmod2 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" unpacked; done

LD_LIBRARY_PATH=$(echo "$folder"/unpacked/usr/lib/*-linux-gnu) venv/bin/python - "$folder" <<'PYTHON'
import getpass
import os
import subprocess
import sys
import time
from contextlib import contextmanager

import pymysql

folder = sys.argv[1]


def command(data, *options):
    return [
        f"{folder}/unpacked/usr/sbin/mariadbd", "--no-defaults", f"--user={getpass.getuser()}", f"--datadir={data}",
        f"--basedir={folder}/unpacked/usr", f"--socket={folder}/socket", "--skip-networking", "--skip-grant-tables",
        "--innodb-log-file-size=8M", "--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1",
        "--innodb-flush-log-at-timeout=2700", *options,
    ]


@contextmanager
def server(data, *options):
    """Yield a cursor of a running server, and then kill the server."""
    process = subprocess.Popen(command(data, *options), stderr=subprocess.DEVNULL)
    try:
        while True:
            assert process.poll() is None, "the server did not start"
            try:
                connection = pymysql.connect(unix_socket=f"{folder}/socket", autocommit=True)
                break
            except pymysql.OperationalError:
                time.sleep(0.2)
        yield connection.cursor()
    finally:
        process.kill()
        process.wait()


def after_restart(label, *options):
    data = f"{folder}/data{len(options)}"
    os.mkdir(data)
    subprocess.run(command(data, "--bootstrap"), input=b"", stderr=subprocess.DEVNULL, check=True)
    with server(data, *options) as cursor:
        print("MariaDB", cursor.connection.get_server_info())
        for statement in (
            "CREATE DATABASE bank", "CREATE TABLE bank.ledger (id INT PRIMARY KEY)", "XA START 'entry'",
            "INSERT INTO bank.ledger VALUES (1)", "XA END 'entry'", "XA COMMIT 'entry' ONE PHASE",
        ):
            cursor.execute(statement)
    with server(data, *options) as cursor:
        seen = cursor.execute("SELECT * FROM bank.ledger"), cursor.execute("XA RECOVER")
    print(f"{label}: {seen[0]} rows, {seen[1]} prepared branches")
    return seen


assert after_restart("without a binary log") == (1, 0)
assert after_restart("with a binary log", "--log-bin=binlog", "--server-id=1") == (0, 1)
PYTHON
