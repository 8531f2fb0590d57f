#!/usr/bin/env bash
# aiomysql with a recent PyMySQL: a parameter of type bytes raises TypeError, while text and numbers work.
#
# aiomysql imports PyMySQL's function escape_bytes_prefixed. PyMySQL has replaced it with a string, so the import still
# succeeds, and the error appears only at the first binary parameter, such as a BINARY(16) id or a serialized event.
# aiomysql's requirements allow this pair, and PyMySQL alone sends the same parameter.
#
# Seen with aiomysql 0.3.2, PyMySQL 1.2.4 and MySQL 9.6.0: "'str' object is not callable".
# Workaround: pass value.hex() to UNHEX(%s). Requires micromamba.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check aiomysql==0.3.2 PyMySQL==1.2.4
micromamba create --yes --quiet --prefix "$folder/mysql" --override-channels --channel conda-forge mysql-server=9.6.0
mysqld=("$folder/mysql/bin/mysqld" --no-defaults --user="$(id -un)" --datadir="$folder/data"
    --innodb-redo-log-capacity=8M --log-error="$folder/error.log")
"${mysqld[@]}" --initialize-insecure
"${mysqld[@]}" --skip-networking --mysqlx=OFF --socket="$folder/socket" &
until grep -q "ready for connections" "$folder/error.log"; do kill -0 $!; sleep 0.5; done

"$folder/venv/bin/python" - "$folder/socket" <<'PYTHON'
import asyncio
import sys

import aiomysql
import pymysql

VALUE = b"order-1"
blocking = pymysql.connect(unix_socket=sys.argv[1], user="root").cursor()
blocking.execute("SELECT LENGTH(%s)", (VALUE,))
assert blocking.fetchone() == (7,)
print("PyMySQL sends the bytes to MySQL", blocking.connection.get_server_info())


async def main():
    async with aiomysql.connect(unix_socket=sys.argv[1], user="root") as connection, connection.cursor() as cursor:
        await cursor.execute("SELECT UNHEX(%s)", (VALUE.hex(),))
        assert await cursor.fetchone() == (VALUE,)
        try:
            await cursor.execute("SELECT LENGTH(%s)", (VALUE,))
        except TypeError as error:
            print("aiomysql:", error)
            assert str(error) == "'str' object is not callable"
        else:
            sys.exit("aiomysql has sent the bytes")


asyncio.run(main())
PYTHON
