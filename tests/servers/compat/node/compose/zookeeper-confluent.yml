# Written for confluentinc/cp-zookeeper.
services:
  zookeeper:
    image: quorate-zookeeper
    volumes: ["data:/var/lib/zookeeper/data", "log:/var/lib/zookeeper/log"]
    environment:
      ZOOKEEPER_CLIENT_PORT: 2181
      ZOOKEEPER_TICK_TIME: 2000
      # Only Bitnami's image reads this, but it is often copied into other files.
      ALLOW_ANONYMOUS_LOGIN: "yes"
      KAFKA_OPTS: -Dzookeeper.4lw.commands.whitelist=*
