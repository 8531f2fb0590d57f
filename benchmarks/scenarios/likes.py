"""A correct application that counts likes, for ``benchmarks.explore_size``: ``likes.py PORT | load POSTS OTHERS``."""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pymysql
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

URL = urlsplit(os.environ.get("DATABASE_URL", ""))


def connect() -> Any:
    if URL.scheme.startswith("postgres"):
        return psycopg.connect(URL.geturl())
    login = {"user": URL.username, "password": URL.password, "database": URL.path[1:], "ssl_disabled": True}
    return pymysql.connect(host=URL.hostname, port=URL.port, **login)  # type: ignore[call-overload]


def load(posts: int, others: int) -> None:
    if not URL.scheme:
        script = "for n = 1, ARGV[1] do redis.call('SET', 'post:' .. n, 0) end"
        redis.from_url(os.environ["REDIS_URL"], socket_timeout=None).eval(script, 0, posts)
        return
    with connect() as connection, connection.cursor() as cursor:
        for table, count in ("posts", posts), ("regions", others):
            items = f"CONCAT('[0', REPEAT(',0', {max(count - 1, 0)}), ']')"
            numbers = f"JSON_TABLE({items}, '$[*]' COLUMNS (n FOR ORDINALITY)) AS numbers"
            if URL.scheme.startswith("postgres"):
                numbers = f"generate_series(1, {count}) AS n"
            cursor.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, name text, likes int)")
            cursor.execute(f"INSERT INTO {table} SELECT n, concat('name ', n), 0 FROM {numbers}")
        connection.commit()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        post = int(self.path[1:])
        if URL.scheme:
            with connect() as connection, connection.cursor() as cursor:
                cursor.execute("UPDATE posts SET likes = likes + 1 WHERE id = %s", [post])
                connection.commit()
        else:
            with redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 0)) as client:
                client.incr(f"post:{post}")
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    if sys.argv[1] == "load":
        load(int(sys.argv[2]), int(sys.argv[3]))
    else:
        ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
