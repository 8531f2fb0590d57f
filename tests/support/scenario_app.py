"""Small Redis workers for the tests of ``quorate explore``. Without any import of a client, they start quickly.

Usage: scenario_app.py FUNCTION [ARGUMENT …]
"""

import os
import socket
import sys
import time
from contextlib import suppress


def call(*words: str) -> str:
    """Return the last line of a short reply, or "" for nil."""
    host, _, port = os.environ["REDIS_HOSTS"].rpartition(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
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
        import threading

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


def serve(handler: str) -> None:
    import threading

    def respond(connection: socket.socket) -> None:
        with connection, suppress(ConnectionError):
            if connection.recv(1):
                globals()[handler]()
                connection.sendall(b"!")

    with socket.create_server(("127.0.0.1", int(os.environ["LISTEN"]))) as listener:
        while True:
            threading.Thread(target=respond, args=listener.accept()[:1]).start()


def ask() -> None:
    with socket.create_connection(("127.0.0.1", int(os.environ["WEB"].rpartition(":")[2]))) as connection:
        connection.sendall(b"?")
        sys.exit(not connection.recv(1))


def expect(key: str, value: str) -> None:
    if call("GET", key) not in ("", value):
        sys.exit(f"{key} is not {value}")


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
