# Written for bitnami/zookeeper, and run as the user of that image.
services:
  zookeeper:
    image: quorate-zookeeper
    user: "1001"
    volumes: ["zookeeper:/bitnami"]
    environment:
      - ALLOW_ANONYMOUS_LOGIN=yes
      - ZOO_HEAP_SIZE=256
