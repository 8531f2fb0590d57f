"""Only the keys that save a query are a cache. The recipe ``redis_stale_cache`` has the race itself."""

import shutil
from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore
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
