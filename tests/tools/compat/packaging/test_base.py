"""The package without extras. Python's option -S hides all installed packages."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from quorate.cli.commands import COMMANDS

IMPORT_LIBRARIES = """
import sys
hooks, modules = [*sys.meta_path, *sys.path_hooks], set(sys.modules)
import quorate.optimistic, quorate.outbox, quorate.transactions, quorate.transactions.sync
import quorate.clients.kv.sync, quorate.clients.registry.sync, quorate.clients.zookeeper.aio
assert hooks == [*sys.meta_path, *sys.path_hooks]
loaded = {name.partition(".")[0] for name in sys.modules.keys() - modules}
print(*loaded - sys.stdlib_module_names - {"_missing_stdlib_info"})  # Python leaves this module out of its list.
"""


def python(*arguments: str, folder: Path | None = None) -> str:
    """Run Python, and return its standard output and standard error."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    return done.stdout + done.stderr


def test_the_libraries_load_no_other_package_and_no_import_hook() -> None:
    assert python("-c", IMPORT_LIBRARIES) == "quorate\n"


def test_each_command_runs_or_prints_the_install_command() -> None:
    code = "import sys; from quorate.cli.main import main; [main([name]) for name in sys.argv[1:]]"
    errors = dict(zip(COMMANDS, python("-S", "-c", code, *COMMANDS).splitlines(), strict=True))
    assert {name for name, error in errors.items() if "pip install" not in error} == {"completion", "outbox", "txn"}
    assert errors["up"].startswith("quorate: the command up needs packages of the extra 'test' or 'standard'")


@pytest.mark.parametrize(
    ("code", "package"),
    [
        ("import quorate.testing", "uvloop"),
        ("from quorate.transactions import Kafka", "fastcrc"),
        ("from quorate.node.outbox import run; run(None, None, 0, ('', 0))", "h11"),
        ("from quorate.node.transactions.process import run; run(None, ('', 0))", "prometheus-client"),
    ],
)
def test_a_feature_names_its_missing_package(code: str, package: str) -> None:
    assert f"'{package}>=" in python("-S", "-c", code).rpartition("pip install")[2]


def test_only_a_test_with_a_fixture_needs_the_servers(tmp_path: Path) -> None:
    (tmp_path / "test_shop.py").write_text(
        "import sys\nsys.modules['uvloop'] = None\n"
        "def test_plain(): pass\ndef test_kafka(kafka): pass\ndef test_http(http_service): pass\n"
    )
    output = python("-m", "pytest", "-p", "quorate.pytest_plugin", folder=tmp_path)
    assert "1 passed, 2 errors" in output
    assert "pip install" in output
    assert "extras.py" not in output
