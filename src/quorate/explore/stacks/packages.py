"""Knows the packages that only carry a statement to its server. A line in one of them would explain nothing."""

import re
from typing import Final

_HTTP: Final = (
    r"http\.client|httpcore|aiohttp\.client|sun\.net\.www|jdk\.internal\.net\.http|org\.apache\.h(?:c|ttp)|okhttp3"
)
DRIVERS: Final = {
    "postgres": r"psycopg2?|asyncpg|pg8000|org\.postgresql",
    "mysql": r"pymysql|MySQLdb|aiomysql|mysql\.connector|com\.mysql|org\.mariadb",
    "redis": r"redis|valkey|io\.lettuce|org\.redisson",
    "kafka": r"kafka|aiokafka|org\.apache\.kafka",
    "zookeeper": r"kazoo|org\.apache\.zookeeper",
    "consul": _HTTP,
    "http": _HTTP,
    "smtp": r"smtplib|aiosmtplib|com\.sun\.mail|org\.eclipse\.angus",
}
"""Patterns for the packages of each service's drivers."""
_PYTHON: Final = (
    r"django\.(?:db|core\.cache|utils)|django_redis|sqlalchemy|sqlmodel|peewee|psycopg_pool|urllib3|requests|httpx"
    r"|aiohttp|anyio|asgiref|sentry_sdk|opentelemetry"
)
_JVM: Final = (
    r"javax?|jakarta|jdk|sun|com\.sun|kotlinx?|scala|io\.netty|reactor|com\.zaxxer|com\.alibaba\.druid|org\.hibernate"
    r"|org\.apache\.(?:commons|ibatis|tomcat)|org\.mybatis|org\.jooq|com\.mchange"
    r"|org\.springframework\.(?:aop|cglib|dao|data|jdbc|orm|transaction)"
)
_NODE: Final = (
    r"pg(?:-pool)?|mysql2|ioredis|@redis|kafkajs|knex|sequelize|typeorm|drizzle-orm|kysely|@prisma|@mikro-orm|axios"
    r"|follow-redirects|node-fetch|got|retry-as-promised|bluebird|tslib|@opentelemetry|@sentry"
)
_PLUMBING: Final = re.compile(rf"(?:{'|'.join([*DRIVERS.values(), _PYTHON, _JVM, _NODE])})(?:[./]|$)")


def is_plumbing(module: str) -> bool:
    """Return whether a ``RawFrame.module`` belongs to a driver, a pool, an ORM or the JVM's own library."""
    return bool(_PLUMBING.match(module))
