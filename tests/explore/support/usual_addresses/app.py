"""A counter that loses an update. Its siblings in Java, JavaScript and Go do the same.

Before it listens on port 8080, it tries each of ``$SOCKETS``, and must be able to connect to ``$PORTS`` at ``$HOSTS``.
"""

import os
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import redis

STORE = redis.Redis("localhost", 6379)


def read_databases() -> None:
    import psycopg
    import pymysql

    with psycopg.connect("postgresql://shop:example@localhost:5432/shop") as postgres:
        postgres.execute("select 1")
    with pymysql.connect(host="localhost", port=3306, user="shop", password="example") as mysql:
        mysql.cursor().execute("select 1")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        STORE.set("python", int(STORE.get("python") or 0) + 1)
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    for path in os.environ["SOCKETS"].split():
        with socket.socket(socket.AF_UNIX) as client:
            client.connect_ex(path)
    for host in os.environ["HOSTS"].split():
        for port in map(int, os.environ["PORTS"].split()):
            socket.create_connection((host, port)).close()
    if "5432" in os.environ["PORTS"]:
        read_databases()
    ThreadingHTTPServer(("", 8080), Handler).serve_forever()
