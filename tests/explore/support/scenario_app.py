"""Small Redis workers for the tests of ``quorate explore``. Without any import of a client, they start quickly.

Usage: scenario_app.py FUNCTION [ARGUMENT …]
"""

import os
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from functools import cache
from queue import SimpleQueue

MUTEX = threading.Lock()


def encode(*words: str) -> bytes:
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


def call(*words: str) -> str:
    """Return the last line of a short reply, or "" for nil."""
    host, _, port = os.environ["REDIS_HOSTS"].rpartition(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(encode(*words))
        reply = connection.recv(4096).decode()
    if not reply or reply.startswith("-"):
        raise ConnectionError(reply)
    return "" if reply[:3] in ("$-1", "*-1") else reply.split()[-1].lstrip(":+")


def retried(*words: str) -> str:
    try:
        return call(*words)
    except ConnectionError:
        return call(*words)


def mark() -> None:
    call("SET", "done", "yes")


def mirror() -> None:
    """Keep a connection to a server whose address does not come from the search."""
    socket.create_connection(("127.0.0.1", int(os.environ["MIRROR"]))).detach()
    mark()


def count() -> None:
    call("SET", "count", str(int(call("GET", "count") or 0) + 1))


def increment() -> None:
    call("INCR", "count")


def count_under_mutex() -> None:
    with MUTEX:
        count()


class SharedConnection:
    """One connection on which all threads pipeline their commands, as in node-redis and Lettuce."""

    def __init__(self) -> None:
        host, _, port = os.environ["REDIS_HOSTS"].rpartition(":")
        self._socket = socket.create_connection((host, int(port)))
        self._callers: SimpleQueue[SimpleQueue[bytes]] = SimpleQueue()
        threading.Thread(target=self._read).start()

    def _read(self) -> None:
        for line in self._socket.makefile("rb"):
            self._callers.get().put(line)

    def call(self, *words: str) -> int:
        """Send a command whose reply is an integer."""
        reply: SimpleQueue[bytes] = SimpleQueue()
        with MUTEX:
            self._callers.put(reply)
            self._socket.sendall(encode(*words))
        return int(reply.get()[1:])


shared_connection = cache(SharedConnection)


def book_on_shared_connection() -> None:
    if not shared_connection().call("LLEN", "guests"):
        shared_connection().call("RPUSH", "guests", "ann")


def welcome() -> None:
    """Send a mail unless it is marked as sent."""
    import smtplib

    if not call("GET", "done"):
        with smtplib.SMTP(os.environ["SMTP_HOST"], int(os.environ["SMTP_PORT"]), "localhost") as client:
            client.sendmail("shop@example.com", "ann@example.com", "Subject: Welcome\n\nHello")
        mark()


def postpone() -> None:
    """Do the work after the response."""
    threading.Timer(0.15, mark).start()


def transfer() -> None:
    call("SET", "alice", "70")
    call("SET", "bob", "30")


def scripts() -> None:
    for step in ("'HSET', KEYS[1], 'a', 1", "'HINCRBY', KEYS[1], 'total', 5", "'HSET', KEYS[1], 'b', 1"):
        retried("EVAL", f"return redis.call({step})", "1", "cart")


def cached() -> None:
    """Send a script's text the first time, and then its hash."""
    script = "return redis.call('INCR', 'total')"
    if digest := os.environ.get("DIGEST"):
        retried("EVALSHA", digest, "0")
    else:
        retried("EVAL", script, "0")
        os.environ["DIGEST"] = call("SCRIPT", "LOAD", script)


def seats() -> None:
    if retried("MSETEX", "2", "seat-a", "me", "seat-b", "me", "NX") == "1":
        mark()


def locked() -> None:
    if retried("SET", "lock", "me", "NX"):
        retried("DEL", "lock")


def compute() -> None:
    """Stay silent for much longer than ``quiet``, as a process does that waits for a processor."""
    end = time.process_time() + 0.5
    while time.process_time() < end:
        pass
    mark()


def dawdle() -> None:
    time.sleep(1)
    mark()


def stall() -> None:
    """Sleep only in the second run, so that the first recording does not show it."""
    os.environ["RUNS"] = os.environ.get("RUNS", "") + "x"
    time.sleep(2 if os.environ["RUNS"] == "xx" else 0)
    mark()


def back_off() -> None:
    """Sleep only after an error, so that the search cannot measure it."""
    try:
        call("INCR", "total")
    except ConnectionError:
        time.sleep(3)
        call("INCR", "total")


def beat() -> None:
    """Send heartbeats, but only after an error, so that the search cannot learn them."""
    try:
        transfer()
    except ConnectionError:

        def send() -> None:
            while True:
                call("SET", "alive", "yes", "EX", "60")
                time.sleep(1.2)

        threading.Thread(target=send).start()


def grow() -> None:
    """Write one more member than the last time."""
    os.environ["MEMBERS"] = os.environ.get("MEMBERS", "") + " x"
    call("RPUSH", "members", *os.environ["MEMBERS"].split())


def sign() -> None:
    """Write a value that follows from a sequence, which starts alike in every job."""
    os.environ["SIGNATURE"] = os.environ.get("SIGNATURE", "") + "x"
    call("SET", "signature", os.environ["SIGNATURE"])


def work(handler: str) -> None:
    while True:
        if call("BRPOP", "jobs", "0.3"):
            globals()[handler]()


def work_with_statistics() -> None:
    """Count the jobs under a name that each process generates, as RQ does."""
    name = f"worker:0{os.urandom(16).hex()}"
    call("HSET", name, "state", "up")
    while True:
        if call("BRPOP", "jobs", "0.3"):
            increment()
            call("HINCRBY", name, "jobs", "1")


def work_until_sigterm(shutdown: str) -> None:
    """Finish the present job after SIGTERM only if ``shutdown`` is "graceful"."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set() if shutdown == "graceful" else sys.exit())
    while not stopping.is_set():
        if call("BRPOP", "jobs", "0.3"):
            transfer()


def work_on_table() -> None:
    """Run a job whenever the statement in ``CLAIM`` returns a row."""
    import psycopg

    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as database:
        while True:
            if database.execute(os.environ["CLAIM"].encode()).fetchall():
                increment()
                database.execute("DELETE FROM jobs")
            time.sleep(0.1)


def serve_http(handler: str, port: str) -> None:
    """Handle one request at a time, as gunicorn does by default."""
    with socket.create_server(("127.0.0.1", int(port))) as listener:
        while True:
            with listener.accept()[0] as connection, suppress(ConnectionError):
                if connection.recv(4096):
                    globals()[handler]()
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


def serve_with_schedule(port: str) -> None:
    """Finish a transfer at a start, but at most once an hour. Keep the latest time in a file, as Celery beat does."""
    path = f"{os.environ['SCRATCH']}/last-run"
    is_half_done = call("GET", "alice") and not call("GET", "bob")
    with open(path, "a+") as file:
        file.seek(0)
        last_run = max(map(float, file), default=None)
        if last_run is None or time.time() > last_run + 3600:
            print(time.time(), file=file)
            if is_half_done:
                transfer()
    serve_http("transfer", port)


def post() -> None:
    ask("POST / HTTP/1.1\r\nHost: web\r\n\r\n")


def serve(handler: str) -> None:
    def respond(connection: socket.socket) -> None:
        with connection, suppress(ConnectionError):
            if connection.recv(1):
                globals()[handler]()
                connection.sendall(b"!")

    with socket.create_server(("127.0.0.1", int(os.environ["LISTEN"]))) as listener:
        while True:
            threading.Thread(target=respond, args=listener.accept()[:1]).start()


def ask(request: str = "?") -> None:
    with socket.create_connection(("127.0.0.1", int(os.environ["WEB"].rpartition(":")[2]))) as connection:
        connection.sendall(request.encode())
        sys.exit(not connection.recv(4096))


def expect(key: str, value: str) -> None:
    if call("GET", key) not in ("", value):
        sys.exit(f"{key} is not {value}")


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
