#!/usr/bin/env bash
# mysqldump: a dump taken while an XA branch is prepared counts the branch's GTID as applied, but lacks the branch.
#
# XA PREPARE and XA COMMIT each get a GTID, and the rows are logged under the first. The dump's snapshot does not see
# the uncommitted rows, yet its GTID_PURGED includes that first GTID. A replica that is loaded from the dump never asks
# for the rows, and its replication stops with an error at the commit. mysqldump succeeds without a warning.
#
# Seen with MySQL 9.6.0: the source has orders 1 and 2; the replica has only order 1 and reports error 1397 (XAER_NOTA).
# A dump taken after the commit has both. Workaround: dump while no branch is prepared. Requires micromamba.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/mysql" --override-channels --channel conda-forge \
    mysql-server=9.6.0 mysql-client=9.6.0
PATH=$folder/mysql/bin:$PATH
mysqld --version | grep -o "Ver [0-9.]*"

start() { # name, server id; sets $port
    local mysqld=(mysqld --no-defaults --user="$(id -un)" --datadir="$folder/$1" --innodb-redo-log-capacity=8M
        --log-error="$folder/$1.log")
    "${mysqld[@]}" --initialize-insecure
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    "${mysqld[@]}" --bind-address=127.0.0.1 --port="$port" --socket="$folder/$1.socket" --mysqlx=OFF \
        --server-id="$2" --gtid-mode=ON --enforce-gtid-consistency=ON &
    until grep -q "ready for connections" "$folder/$1.log"; do kill -0 $!; sleep 0.5; done
}
on() { mysql --no-defaults --user=root --socket="$folder/$1.socket" --skip-column-names --execute="$2"; }
dump() {
    mysqldump --no-defaults --user=root --socket="$folder/source.socket" --single-transaction --all-databases \
        --set-gtid-purged=ON --triggers --routines --events
}
start replica 2
start source 1

on source "CREATE DATABASE shop; CREATE TABLE shop.orders (id INT PRIMARY KEY); INSERT INTO shop.orders VALUES (1)"
echo "GTIDs before the branch: $(on source "SELECT @@gtid_executed")"
on source "XA START 'order'; INSERT INTO shop.orders VALUES (2); XA END 'order'; XA PREPARE 'order'"
prepared=$(on source "SELECT @@gtid_executed")
dump >"$folder/dump.sql"
on source "XA COMMIT 'order'"
echo "The dump beside the prepared branch:"
grep "GTID_PURGED.*'$prepared'" "$folder/dump.sql"
grep "^INSERT INTO .orders. VALUES (1);" "$folder/dump.sql"
echo "A dump after the commit:"
dump | grep "^INSERT INTO .orders. VALUES (1),(2);"

mysql --no-defaults --user=root --socket="$folder/replica.socket" <"$folder/dump.sql"
on replica "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT=$port, SOURCE_USER='root',
            SOURCE_AUTO_POSITION=1, SOURCE_SSL=1; START REPLICA"
for _ in $(seq 1 120); do
    error=$(on replica "SELECT LAST_ERROR_NUMBER, LAST_ERROR_MESSAGE
                        FROM performance_schema.replication_applier_status_by_worker WHERE LAST_ERROR_NUMBER")
    [ -z "$error" ] || break
    sleep 0.5
done
ORDERS="SELECT GROUP_CONCAT(id ORDER BY id) FROM shop.orders"
echo "orders on the source: $(on source "$ORDERS"); on the replica: $(on replica "$ORDERS")"
echo "the replica's error: $error"
[[ $error == 1397* && $(on source "$ORDERS") == 1,2 && $(on replica "$ORDERS") == 1 ]]
