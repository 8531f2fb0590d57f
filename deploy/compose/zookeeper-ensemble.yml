# Three ZooKeeper members. The ensemble keeps serving when one of them is down.
#
#     docker compose -f deploy/compose/zookeeper-ensemble.yml up --build
#
# Clients on the host use localhost:2181, :2182 and :2183. Other containers use port 2181 of zoo-1, -2 and -3.
# There is no authentication, so the ports are published on the loopback address only.

x-member: &member
  build:
    context: ../..
    dockerfile: Containerfile
    target: zookeeper
  restart: unless-stopped
  healthcheck:
    test: [CMD, quorate, status, --members-only, "127.0.0.1:2181"]
    interval: 10s
    start_period: 30s

x-settings: &settings
  ZOO_SERVERS: server.1=zoo-1:2888:3888;2181 server.2=zoo-2:2888:3888;2181 server.3=zoo-3:2888:3888;2181
  ZOO_4LW_COMMANDS_WHITELIST: srvr,mntr,ruok
  ZOO_AUTOPURGE_PURGEINTERVAL: 1

services:
  zoo-1:
    <<: *member
    ports: ["127.0.0.1:2181:2181"]
    volumes: ["data-1:/data", "datalog-1:/datalog"]
    environment:
      <<: *settings
      ZOO_MY_ID: 1
  zoo-2:
    <<: *member
    ports: ["127.0.0.1:2182:2181"]
    volumes: ["data-2:/data", "datalog-2:/datalog"]
    environment:
      <<: *settings
      ZOO_MY_ID: 2
  zoo-3:
    <<: *member
    ports: ["127.0.0.1:2183:2181"]
    volumes: ["data-3:/data", "datalog-3:/datalog"]
    environment:
      <<: *settings
      ZOO_MY_ID: 3

volumes:
  data-1:
  datalog-1:
  data-2:
  datalog-2:
  data-3:
  datalog-3:
