"""The environment variables from which frameworks take the addresses of servers.

Eureka is configured through ``SPRING_APPLICATION_JSON``. If the user has set this variable, it is left unchanged, so
the application must define the property ``eureka.client.service-url.defaultZone``. The property can have any value,
because ``EUREKA_CLIENT_SERVICEURL_DEFAULTZONE`` overrides it.
"""

import os
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, urlsplit

_EUREKA: Final = "EUREKA_CLIENT_SERVICEURL_DEFAULTZONE"


def framework_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the addresses under the variable names that Spring Boot and Quarkus read.

    Quarkus reads ``KAFKA_BOOTSTRAP_SERVERS`` itself, and starts no Dev Service for a server whose address it has.
    """
    found = {}
    if hosts := variables.get("KAFKA_BOOTSTRAP_SERVERS"):
        found["SPRING_KAFKA_BOOTSTRAP_SERVERS"] = hosts
    if hosts := variables.get("ZOOKEEPER_HOSTS"):
        found["SPRING_CLOUD_ZOOKEEPER_CONNECT_STRING"] = found["QUARKUS_ZOOKEEPER_SESSION_CONNECTION_STRING"] = hosts
    if url := variables.get("CONSUL_HTTP_ADDR"):
        found["SPRING_CLOUD_CONSUL_SCHEME"], _, agent = url.partition("://")
        found["SPRING_CLOUD_CONSUL_HOST"], _, found["SPRING_CLOUD_CONSUL_PORT"] = agent.rpartition(":")
        found["QUARKUS_CONSUL_CONFIG_AGENT_HOST_PORT"] = agent
    if _EUREKA in variables and "SPRING_APPLICATION_JSON" not in os.environ:
        # Pass defaultZone as JSON to preserve its case. It is a map key, and Spring lowercases map keys that come from
        # the name of an environment variable.
        found["SPRING_APPLICATION_JSON"] = f'{{"eureka.client.service-url.defaultZone": "${{{_EUREKA}}}"}}'
    if "PGHOST" in variables:
        url = "jdbc:postgresql://{PGHOST}:{PGPORT}/".format_map(variables) + quote(variables["PGDATABASE"], safe="")
        found["SPRING_DATASOURCE_URL"] = url
        found["SPRING_DATASOURCE_USERNAME"] = variables["PGUSER"]
        found["SPRING_DATASOURCE_PASSWORD"] = variables["PGPASSWORD"]
    elif "MYSQL_HOST" in variables:
        # The first option is for MySQL 9 without TLS. With the second, MariaDB's driver accepts the URL too.
        options = "allowPublicKeyRetrieval=true&permitMysqlScheme=true"
        url = "jdbc:mysql://{MYSQL_HOST}:{MYSQL_TCP_PORT}/".format_map(variables)
        url += quote(variables["MYSQL_DATABASE"], safe="")
        found["SPRING_DATASOURCE_URL"] = f"{url}?{options}"
        found["SPRING_DATASOURCE_USERNAME"] = variables["MYSQL_USER"]
        found["SPRING_DATASOURCE_PASSWORD"] = variables["MYSQL_PWD"]
    scheme = "rediss" if "REDIS_CA_FILE" in variables else "redis"
    if master := urlsplit(variables.get("REDIS_URL", "")).netloc.rpartition("@")[2]:
        found["SPRING_DATA_REDIS_HOST"], _, found["SPRING_DATA_REDIS_PORT"] = master.rpartition(":")
        found["QUARKUS_REDIS_HOSTS"] = f"{scheme}://{master}"
    if hosts := variables.get("REDIS_SENTINEL_HOSTS"):
        name = variables["REDIS_SENTINEL_MASTER"]
        found["SPRING_DATA_REDIS_SENTINEL_MASTER"] = found["QUARKUS_REDIS_MASTER_NAME"] = name
        found["SPRING_DATA_REDIS_SENTINEL_NODES"] = hosts
        found["QUARKUS_REDIS_CLIENT_TYPE"] = "sentinel"
        found["QUARKUS_REDIS_HOSTS"] = ",".join(f"{scheme}://{host}" for host in hosts.split(","))
    # Spring Boot 2 has another prefix for Redis, which many newer applications still read in their own code.
    return found | {name.replace("SPRING_DATA_REDIS_", "SPRING_REDIS_"): value for name, value in found.items()}
