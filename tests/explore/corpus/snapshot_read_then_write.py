"""Bug: a lost update under MySQL's default isolation. REPEATABLE READ accepts a write that follows a stale read.

Exposed by: pausing the UPDATE while the same action runs. There is no BEGIN, because autocommit is off.
Fix: SELECT ... FOR UPDATE. A trigger writes the history, so a restore must not fire it.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

import pymysql

FIXED = os.environ.get("FIXED") == "1"
SCHEMA = (
    "CREATE TABLE `stock` (`item` varchar(20) PRIMARY KEY, `amount` int)",
    "CREATE TABLE `history` (`id` int AUTO_INCREMENT PRIMARY KEY, `amount` int)",
    "CREATE TRIGGER `log` AFTER INSERT ON `stock` FOR EACH ROW INSERT INTO `history` (`amount`) VALUES (NEW.`amount`)",
    "INSERT INTO `stock` VALUES ('tea', 10)",
)


def connect():
    url = urlsplit(os.environ["DATABASE_URL"])
    login = {"user": unquote(url.username), "password": unquote(url.password or "")}
    return pymysql.connect(host=url.hostname, port=url.port, database=url.path[1:], **login)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        with connect() as db, db.cursor() as cursor:
            cursor.execute("SELECT `amount` FROM `stock` WHERE `item` = 'tea'" + " FOR UPDATE" * FIXED)
            cursor.execute("UPDATE `stock` SET `amount` = %s WHERE `item` = 'tea'", [cursor.fetchone()[0] - 1])
            db.commit()
        self.send_response(204)
        self.end_headers()


if sys.argv[1] == "schema":
    with connect() as db, db.cursor() as cursor:
        for statement in SCHEMA:
            cursor.execute(statement)
        db.commit()
else:
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
