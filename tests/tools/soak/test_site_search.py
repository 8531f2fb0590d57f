"""The search of the documentation site finds the right page first. Node.js runs the site's own search worker."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.skipif(shutil.which("node") is None, reason="node is not installed")]

FIRST = {
    "junit": "testing/run.html",
    "spring boot": "testing/run.html",
    "idempotent consumer": "fix/outbox.html",
    "一致性": "consistency.zh-CN.html",
}


def test_a_search_finds_the_right_page_first(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "mkdocs", "build", "--quiet", "--site-dir", tmp_path], cwd=ROOT, check=True)
    script = Path(__file__).with_name("site_search.js")
    found = json.loads(subprocess.check_output(["node", script, tmp_path, *FIRST]))
    assert {query: pages[:1] for query, pages in found.items()} == {query: [page] for query, page in FIRST.items()}
