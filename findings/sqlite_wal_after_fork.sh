#!/usr/bin/env bash
# SQLite in WAL mode: a successful commit in a forked child is lost, even though the child opens its own connection.
#
# SQLite's documentation forbids using or closing an inherited connection after a fork. This child does neither: it
# leaves the parent's connection untouched and opens a new one. When the parent closes its connection, it assumes that
# it is the last user and removes the -wal file. The child keeps writing to the removed file. Its insert succeeds and it
# can read its own row, but no other process ever sees it. A child started with exec loses nothing.
#
# Seen with pysqlite3-binary 0.5.4.post2 (SQLite 3.51.1) and with SQLite 3.40.1 on Linux. Workaround: do not open a WAL
# database before a fork, or start children with exec ("spawn").
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check pysqlite3-binary==0.5.4.post2

cat >"$folder/commit.py" <<'PYTHON'
import os
import subprocess
import sys

from pysqlite3 import dbapi2 as sqlite

folder = sys.argv[1]


def connect(path):
    connection = sqlite.connect(path, isolation_level=None)
    connection.execute("pragma journal_mode = wal")
    connection.execute("pragma synchronous = full")
    return connection


def child(path, opened, go):
    """Opens its own connection, and commits once the parent has closed."""
    own = connect(path)
    own.execute("select * from rows").fetchall()
    os.write(opened, b".")
    os.read(go, 1)
    own.execute("insert into rows values ('of the child')")
    assert len(own.execute("select * from rows").fetchall()) == 2, "the child reads what it committed"


def seen_by_others(name, start):
    path = f"{folder}/{name}.db"
    parent = connect(path)
    parent.execute("create table rows (text)")
    parent.execute("insert into rows values ('of the parent')")
    is_open, opened = os.pipe()
    go, closed = os.pipe()
    process = start(path, opened, go)
    os.read(is_open, 1)
    parent.close()
    os.write(closed, b".")
    process()
    return len(connect(path).execute("select * from rows").fetchall())


def by_fork(path, opened, go):
    process = os.fork()
    if process == 0:
        try:
            child(path, opened, go)
            os._exit(0)
        finally:
            os._exit(1)

    def wait():
        assert os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]) == 0

    return wait


def by_exec(path, opened, go):
    command = [sys.executable, __file__, folder, path, str(opened), str(go)]
    process = subprocess.Popen(command, pass_fds=(opened, go))

    def wait():
        assert process.wait() == 0

    return wait


if len(sys.argv) > 2:
    child(sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
else:
    print(f"SQLite {sqlite.sqlite_version}: rows that others see after the child's commit: "
          f"{seen_by_others('exec', by_exec)} if it was started by exec, "
          f"{seen_by_others('fork', by_fork)} if it was forked")
PYTHON

seen=$("$folder/venv/bin/python" "$folder/commit.py" "$folder")
echo "$seen"
[[ $seen == *"commit: 2 if it was started by exec, 1 if it was forked" ]]
