"""Only the keys that save a query are a cache. The recipe ``redis_stale_cache`` has the race itself."""

import shutil
from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore, findings_of
from tests.support.databases import why_no_postgres
from tests.support.processes import ROOT

pytestmark = [pytest.mark.compat, pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")]

CART = """
import os, contextlib, redis
from _shared import database, serve
keys = redis.from_url(os.environ["REDIS_URL"])
def add():
    if not keys.get("price"):
        with database() as db:
            keys.set("price", db.execute("SELECT price FROM items").fetchone()[0], ex=60)
    with contextlib.suppress(redis.RedisError):
        keys.hset("cart:1", "tea", 1)
serve(add)
"""
PAGES = """
import json, os, sys, redis
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from _shared import database
keys = redis.from_url(os.environ["REDIS_URL"])
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        cached = keys.get(self.headers["Host"])
        with database() as db:
            price = int(cached or db.execute("SELECT price FROM items").fetchone()[0])
        if not cached:
            keys.set(self.headers["Host"], price, ex=600)
        self.respond({"price": price, "cached": bool(cached)})
    def do_POST(self):
        with database() as db:
            db.execute("UPDATE items SET price = 20")
        keys.delete(self.headers["Host"])
        self.respond({})
    def respond(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[-1])), Handler).serve_forever()
"""
SCENARIO = """
services = ["postgres", "redis"]
quiet = 0.2
later = false
races = false
schema = 'psql -c "CREATE TABLE items (price int); INSERT INTO items VALUES (10)"'
apps.web = "python cart.py $PORT"
actions.add = "curl -fsS -XPOST $WEB/add"
"""


def test_a_cart_that_is_written_beside_a_cache_is_compared(tmp_path: Path) -> None:
    shutil.copy(ROOT / "examples/recipes/_shared.py", tmp_path)
    (tmp_path / "cart.py").write_text(CART)
    (tmp_path / "explore.toml").write_text(SCENARIO)
    assert "missing Redis key cart:1" in explore(tmp_path / "explore.toml", 1, "--jobs=1")


def test_a_page_cache_that_has_the_host_in_its_key_and_says_what_it_has_cached(tmp_path: Path) -> None:
    shutil.copy(ROOT / "examples/recipes/_shared.py", tmp_path)
    shutil.copy(ROOT / "examples/recipes/redis_stale_cache.toml", tmp_path)
    (tmp_path / "redis_stale_cache.py").write_text(PAGES)
    findings = findings_of(tmp_path / "redis_stale_cache.toml", "--jobs=1")
    assert findings == ["slow_reader, rank 2, redis_stale_cache.py:10"]


PAYMENT = """
import os, redis
from _shared import database, serve
keys = redis.from_url(os.environ["REDIS_URL"])
def add():
    if not keys.get("key:1"):
        with database() as db:
            (price,) = db.execute("SELECT price FROM items").fetchone()
        keys.pipeline().rpush("payments", price).set("key:1", price, ex=86400).execute()
serve(add)
"""


@pytest.mark.soak
def test_the_work_behind_an_idempotency_key_is_no_cache(tmp_path: Path) -> None:
    shutil.copy(ROOT / "examples/recipes/_shared.py", tmp_path)
    (tmp_path / "cart.py").write_text(PAYMENT)
    reprice = """actions.reprice = 'psql -c "UPDATE items SET price = 20"'"""
    (tmp_path / "explore.toml").write_text(SCENARIO.replace("races = false", "") + reprice)
    assert "payments" in explore(tmp_path / "explore.toml", 1, "--jobs=1").partition("FINDING 1")[2].splitlines()[0]
