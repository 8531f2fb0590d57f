"""The admin modules defer their expensive imports, which keeps startup fast."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def test_the_client_library_is_not_loaded_before_the_first_scrape() -> None:
    code = (
        "import sys, quorate.servers.zookeeper.admin.commands, quorate.servers.zookeeper.admin.four_letter_words, "
        "quorate.common.net.http.server\n"
        "sys.exit(any(name in sys.modules for name in ('prometheus_client', 'h11')))"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
