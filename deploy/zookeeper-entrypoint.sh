#!/bin/sh
# The entry point of the Containerfile's zookeeper target. The arguments are those of `quorate`.
#
# A container engine creates a missing bind mount as root. So if the container starts as root, this script gives the
# data folders to user 1000 and runs the server as that user.
set -eu

if [ "$(id -u)" != 0 ]; then
    exec quorate "$@"
fi
for folder in "${ZOO_DATA_DIR:-/data}" "${ZOO_DATA_LOG_DIR:-/datalog}" /bitnami/zookeeper/data \
    /var/lib/zookeeper/data /var/lib/zookeeper/log; do
    mkdir -p "$folder"
    find "$folder" ! -user 1000 -exec chown -h 1000 {} +
done
exec setpriv --reuid 1000 --regid 0 --clear-groups quorate "$@"
