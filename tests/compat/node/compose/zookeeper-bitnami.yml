# Written for bitnami/zookeeper.
services:
  zookeeper:
    image: quorate-zookeeper
    volumes: ["zookeeper:/bitnami"]
    environment:
      - ALLOW_ANONYMOUS_LOGIN=yes
      - ZOO_HEAP_SIZE=256
