# One ZooKeeper server.
#
#     docker compose -f deploy/compose/zookeeper.yml up --build
#
# Clients on the host use localhost:2181, and other containers use zookeeper:2181.
# There is no authentication, so the ports are published on the loopback address only.

services:
  zookeeper:
    build:
      context: ../..
      dockerfile: Containerfile
      target: zookeeper
    restart: unless-stopped
    healthcheck:
      test: [CMD, quorate, status, --members-only, "127.0.0.1:2181"]
      interval: 10s
      start_period: 30s
    ports: ["127.0.0.1:2181:2181"]
    volumes: ["data:/data", "datalog:/datalog"]
    environment:
      ZOO_4LW_COMMANDS_WHITELIST: srvr,mntr,ruok
      ZOO_AUTOPURGE_PURGEINTERVAL: 1

volumes:
  data:
  datalog:
