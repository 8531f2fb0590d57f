#!/usr/bin/env bash
# MySQL: an XA branch that changed no row loses its row locks at XA PREPARE, although it is listed and commits.
#
# A branch that reads a balance with SELECT ... FOR UPDATE expects it to stay the same until the global transaction
# ends. With the default xa_detach_on_prepare=ON, another session can lock the row as soon as the branch is prepared.
# An UPDATE that stores the value which the row already has counts as no change, so it can depend on the data whether
# the locks last.
#
# Seen with MySQL 9.6.0:
#   FOR UPDATE only: locked before XA PREPARE, free after
#   UPDATE to the same value: locked before XA PREPARE, free after
#   FOR UPDATE, and another row changed: locked before XA PREPARE, locked after
#   FOR UPDATE only, xa_detach_on_prepare=OFF: locked before XA PREPARE, locked after
# Workaround: change at least one row in every branch. Requires micromamba.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check PyMySQL==1.2.4
micromamba create --yes --quiet --prefix "$folder/mysql" --override-channels --channel conda-forge mysql-server=9.6.0
mysqld=("$folder/mysql/bin/mysqld" --no-defaults --user="$(id -un)" --datadir="$folder/data"
    --innodb-redo-log-capacity=8M --log-error="$folder/error.log")
"${mysqld[@]}" --initialize-insecure
"${mysqld[@]}" --skip-networking --mysqlx=OFF --socket="$folder/socket" &
until grep -q "ready for connections" "$folder/error.log"; do kill -0 $!; sleep 0.5; done

"$folder/venv/bin/python" - "$folder/socket" <<'PYTHON'
import sys

import pymysql


def session():
    return pymysql.connect(unix_socket=sys.argv[1], user="root", autocommit=True).cursor()


other = session()
print("MySQL", other.connection.get_server_info())
other.execute("CREATE DATABASE bank")
other.execute("CREATE TABLE bank.accounts (id INT PRIMARY KEY, balance INT)")
other.execute("INSERT INTO bank.accounts VALUES (1, 100), (2, 100)")
LOCK = "SELECT * FROM bank.accounts WHERE id = 1 FOR UPDATE"


def row():
    """How another session finds the first account."""
    return "free" if other.execute(f"{LOCK} SKIP LOCKED") else "locked"


def after_prepare(label, *statements, detach=True):
    branch = session()
    if not detach:
        branch.execute("SET xa_detach_on_prepare = OFF")
    for statement in ("XA START 'transfer'", *statements, "XA END 'transfer'"):
        branch.execute(statement)
    before = row()
    branch.execute("XA PREPARE 'transfer'")
    after = row()
    print(f"{label}: {before} before XA PREPARE, {after} after")
    assert before == "locked" and other.execute("XA RECOVER") == 1
    branch.execute("XA COMMIT 'transfer'")
    return after


assert after_prepare("FOR UPDATE only", LOCK) == "free"
assert after_prepare("UPDATE to the same value", "UPDATE bank.accounts SET balance = 100 WHERE id = 1") == "free"
CHANGE = "UPDATE bank.accounts SET balance = 101 WHERE id = 2"
assert after_prepare("FOR UPDATE, and another row changed", LOCK, CHANGE) == "locked"
assert after_prepare("FOR UPDATE only, xa_detach_on_prepare=OFF", LOCK, detach=False) == "locked"
PYTHON
