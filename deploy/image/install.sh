#!/bin/sh
# Links command.sh to the paths of the scripts in the originals' images. The Containerfile runs this script.
set -eu
chmod 755 /opt/quorate/command.sh

link() {
    for path; do
        mkdir -p "${path%/*}/"
        ln -s /opt/quorate/command.sh "$path"
    done
}

for name in kafka-topics kafka-configs kafka-consumer-groups kafka-console-producer kafka-console-consumer \
    kafka-broker-api-versions kafka-cluster kafka-metadata-quorum kafka-storage kafka-server-start zookeeper-shell \
    kafka-leader-election zookeeper-server-start; do
    link /opt/confluent/bin/$name /opt/kafka/bin/$name.sh /opt/bitnami/kafka/bin/$name.sh /kafka/bin/$name.sh
done
for name in zkServer zkServer-initialize zkCli; do
    link /opt/zookeeper/bin/$name.sh /opt/bitnami/zookeeper/bin/$name.sh
done
link /opt/confluent/bin/cub

# The entry points and default commands of Apache's, Confluent's, Bitnami's, wurstmeister's and Debezium's images.
link /__cacert_entrypoint.sh /docker-entrypoint.sh /entrypoint.sh /run.sh /etc/kafka/docker/run \
    /etc/confluent/docker/run /etc/confluent/docker/launch /opt/kafka/bin/start-kafka.sh /opt/quorate/bin/start
for server in kafka zookeeper; do
    link /opt/bitnami/scripts/$server/entrypoint.sh /opt/bitnami/scripts/$server/run.sh
done

# Many compose files edit these steps of Confluent's start before they run it.
for name in bash-config configure ensure; do
    echo '#!/bin/sh' >/etc/confluent/docker/$name
    chmod 775 /etc/confluent/docker/$name
done
chmod 775 /etc/confluent/docker
echo 'appuser:x:1000:0::/var/lib/kafka:/bin/bash' >>/etc/passwd
