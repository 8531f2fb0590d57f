"""A counter on Redis with fixed addresses, as in a settings file. It loses a concurrent update.

Arguments: ``serve PORT [HOST:PORT]`` also calls that address in each request, and ``probe SERVICE`` tries logins.
"""

import socket
import sys
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import redis

DATABASE = redis.Redis("cache.example.com", password="example")


def serve(port: str, other: str = "") -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            host, _, other_port = other.partition(":")
            with suppress(ConnectionRefusedError, ValueError):
                socket.create_connection((host, int(other_port))).close()
            DATABASE.set("count", int(DATABASE.get("count") or 0) + 1)
            self.send_response(200)
            self.end_headers()

    ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()


def probe() -> None:
    """Log in to each server as a settings file would, and print what the servers say."""
    import psycopg
    import pymysql

    for host in "localhost", "db", "192.168.7.7":
        with psycopg.connect(f"postgresql://shop:example@{host}:5432/shop-dev?sslmode=prefer") as postgres:
            said = [*postgres.execute("select current_user, current_database()").fetchall()[0]]
        for port in 3306, 3307:
            with pymysql.connect(host=host, port=port, user="shop", password="example", database="shop-dev") as mysql:
                cursor = mysql.cursor()
                cursor.execute("select database()")
                said += cursor.fetchall()[0]
        for user, protocol in (None, 2), ("shop", 2), ("shop", 3):
            said.append(redis.Redis(host, username=user, password="example", protocol=protocol).ping())
        sys.stdout.write(" ".join(map(str, said)) + "\n")


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
