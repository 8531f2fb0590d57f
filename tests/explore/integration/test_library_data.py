"""The stacks of a real application tell a library's data from the project's."""

from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore, replay, write

from quorate.explore.experiments.failed_request import REFUSAL

pytestmark = pytest.mark.slow

MIDDLEWARE = """
import http.server, sys, redis, redis.backoff, redis.retry
store = redis.Redis(retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        import app
        try:
            store.set("session", "ann")
            store.set("log", "note")
            app.view(store)
            self.send_response(204)
        except redis.RedisError:
            self.send_response(500)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""
APP = "def view(store):\n    store.set('note', 'hello')\n    store.set('count', 1)\n"


@pytest.mark.parametrize(
    ("key", "status", "line"), [("log", 3, '"doubt | library | extra session"'), ("count", 1, "FINDING 1")]
)
def test_a_failed_request_that_leaves_only_a_session_is_a_doubt(
    key: str, status: int, line: str, tmp_path: Path
) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/middleware.py").write_text(MIDDLEWARE)
    (tmp_path / "site-packages/__main__.py").write_text("import sys; sys.path.append('.'); import middleware")
    (tmp_path / "app.py").write_text(APP)
    scenario = write(tmp_path, "python site-packages $PORT", "@ post")
    assert line in explore(scenario, status, replay(REFUSAL, f"redis SET {key}"))
