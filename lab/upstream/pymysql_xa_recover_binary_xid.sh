#!/usr/bin/env bash
# PyMySQL with MySQL: XA RECOVER raises UnicodeDecodeError if any prepared branch has a binary XID.
#
# An XID is a string of bytes, such as the 16 bytes of a UUID. MySQL declares the result's `data` column as text, so
# PyMySQL decodes it as UTF-8. XA RECOVER lists the branches of the whole server. A coordinator that uses only ASCII
# therefore cannot list its own branches while another application has a binary one prepared.
#
# Seen with PyMySQL 1.2.4 and MySQL 9.6.0: "'utf-8' codec can't decode byte 0xaa in position 0: invalid start byte".
# Workaround: XA RECOVER CONVERT XID, which returns hexadecimal. Requires micromamba.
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
import uuid

import pymysql


def session():
    return pymysql.connect(unix_socket=sys.argv[1], user="root", autocommit=True).cursor()


def prepare(xid):
    branch = session()
    literal = f"X'{xid.hex()}'"
    branch.execute(f"XA START {literal}")
    branch.execute("INSERT INTO shop.orders VALUES (NULL)")
    branch.execute(f"XA END {literal}")
    branch.execute(f"XA PREPARE {literal}")


def listed(statement):
    cursor = session()
    cursor.execute(statement)
    return sorted(row[3] for row in cursor.fetchall())


admin = session()
print("MySQL", admin.connection.get_server_info())
admin.execute("CREATE DATABASE shop")
admin.execute("CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY)")
TEXT, BINARY = b"order-1", uuid.uuid5(uuid.NAMESPACE_DNS, "example.org").bytes

prepare(TEXT)
print("XA RECOVER with a text XID:", listed("XA RECOVER"))
prepare(BINARY)
try:
    listed("XA RECOVER")
except UnicodeDecodeError as error:
    print("XA RECOVER with a binary XID beside it:", error)
else:
    sys.exit("XA RECOVER listed both branches")
converted = listed("XA RECOVER CONVERT XID")
print("XA RECOVER CONVERT XID:", converted)
assert {bytes.fromhex(xid[2:]) for xid in converted} == {TEXT, BINARY}
PYTHON
