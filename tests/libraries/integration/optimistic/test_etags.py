"""The programs in examples/etags, over HTTP."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

pytestmark = pytest.mark.slow

FOLDER = Path(__file__).parents[4] / "examples" / "etags"
COMMANDS = {
    "fastapi": ["-m", "uvicorn", "--app-dir", str(FOLDER), "with_fastapi:app", "--port"],
    "django": [str(FOLDER / "with_django.py"), "runserver", "--noreload"],
}


@pytest.mark.parametrize("framework", COMMANDS)
def test_one_of_several_edits_of_a_version_succeeds(framework: str, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    client = httpx.Client(base_url=f"http://127.0.0.1:{port}/pages", timeout=TIMEOUT_S, trust_env=False)

    def is_up() -> bool:
        try:
            return client.get("/1").is_success
        except httpx.TransportError:
            return False

    def edit(etag: str) -> int:
        return client.put("/1", json={"text": "Hello"}, headers={"If-Match": etag}).status_code

    with client, subprocess.Popen([sys.executable, *COMMANDS[framework], str(port)], cwd=tmp_path) as server:
        try:
            wait_until(is_up, TIMEOUT_S, "the server")
            with ThreadPoolExecutor(3) as threads:
                assert sorted(threads.map(edit, [client.get("/1").headers["ETag"]] * 3)) == [200, 412, 412]
            page = client.get("/1")
            assert page.json() == {"text": "Hello"}
            assert edit("W/" + page.headers["ETag"]) == edit("*") == 200
            assert client.put("/1", json={"text": ""}).status_code == 428
            assert client.get("/2").status_code == 404
        finally:
            server.kill()
