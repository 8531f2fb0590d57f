#!/usr/bin/env bash
# Redis Sentinel grants a vote even if it cannot save that vote. After a restart, it votes again in the same epoch.
#
# A failover has one leader per epoch only because each sentinel votes once per epoch. If the configuration file becomes
# unwritable while the sentinel runs, the sentinel logs a warning, but the candidate gets a normal reply.
#
# Seen with Redis 8.8.0: with a working disk, the second candidate gets "*" (no vote). After a failed save, both
# candidates get the vote of epoch 1. Requires micromamba.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/redis" --override-channels --channel conda-forge redis-server=8.8.0
cd "$folder"
redis/bin/redis-server --version

# Starts a sentinel from the folder $1, asks it to vote for $2, stops it, and appends the vote to the file $1.votes.
ask() {
    redis/bin/redis-server "$folder/$1/sentinel.conf" --sentinel >>log &
    until redis/bin/redis-cli -s socket ping >/dev/null 2>&1; do kill -0 $!; sleep 0.1; done
    [ "$1" = working ] || mv "$1" unavailable
    redis/bin/redis-cli -s socket sentinel is-master-down-by-addr 127.0.0.1 1 1 "$2" | sed -n 2p >>"$1.votes"
    kill $!
    wait $!
    [ "$1" = working ] || mv unavailable "$1"
}

first=$(printf '%040d' 1) second=$(printf '%040d' 2)
for disk in working failing; do
    mkdir $disk
    printf 'port 0\nunixsocket %s/socket\nsentinel monitor shop 127.0.0.1 1 2\n' "$folder" >$disk/sentinel.conf
    ask $disk "$first"
    ask $disk "$second"
    echo "Votes in epoch 1 with a $disk disk: $(xargs <$disk.votes)"
done
[ "$(xargs <working.votes)" = "$first *" ]
[ "$(xargs <failing.votes)" = "$first $second" ]
