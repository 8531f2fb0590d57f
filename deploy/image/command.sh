#!/bin/sh
# All scripts of the originals' images are links to this one, which acts by the name under which it was called.
set -eu
PATH=/opt/quorate/bin:$PATH

# A container engine creates a missing bind mount as root. So if the container starts as root, this function gives the
# data folders to user 1000 and runs the server as that user.
zookeeper() {
    if [ "$(id -u)" != 0 ]; then
        exec quorate zookeeper "$@"
    fi
    for folder in "${ZOO_DATA_DIR:-/data}" "${ZOO_DATA_LOG_DIR:-/datalog}" /bitnami/zookeeper/data \
        /var/lib/zookeeper/data /var/lib/zookeeper/log; do
        mkdir -p "$folder"
        find "$folder" ! -user 1000 -exec chown -h 1000 {} +
    done
    exec setpriv --reuid 1000 --regid 0 --clear-groups quorate zookeeper "$@"
}

name=${0##*/}
case ${name%.sh}:${1:-} in
*entrypoint:*)
    exec "$@"
    ;;
run:* | launch:* | start:* | start-kafka:*)
    if [ "$0" = /etc/confluent/docker/run ]; then
        sh -e /etc/confluent/docker/configure
        sh -e /etc/confluent/docker/ensure
    fi
    if [ "$QUORATE_IMAGE" = zookeeper ]; then
        zookeeper "$@"
    fi
    exec quorate kafka "$@"
    ;;
zkServer:start-foreground)
    shift
    zookeeper "$@"
    ;;
zookeeper-server-start:*)
    zookeeper "$@"
    ;;
*)
    exec quorate tool "${name%.sh}" "$@"
    ;;
esac
