"""The default build as pip compiles it, and the choice between compiled code and the sources."""

import ast
import marshal
import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import ROOT
from tests.support.project import copy_project

from quorate import builds

SCRIPT = runpy.run_path(str(ROOT / "scripts/compile.py"))
LOOPS = "servers/kafka/protocol/record_loops.py"
REPORT = """
from quorate import builds
from quorate.servers.kafka.protocol import record_loops
print(builds.running(), record_loops.__file__.rpartition(".")[2])
"""

pytestmark = pytest.mark.skipif(bool(SCRIPT["missing_compiler"]()), reason="it needs a C compiler and Python's headers")


def python(*arguments: str | Path, **variables: str) -> tuple[str, str]:
    """Run Python, which must succeed, and return its standard output and standard error."""
    environment = {**os.environ, builds.VARIABLE: "", **variables}
    done = subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout, done.stderr


def report(package: Path, more: str = "", /, **variables: str) -> tuple[str, str]:
    return python("-c", REPORT + more, PYTHONPATH=str(package.parent), **variables)


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("builds")
    copy_project(folder / "clone")
    options = ("--no-deps", "--no-build-isolation", "--no-index", "--no-compile")
    python("-m", "pip", "install", *options, "--target", folder / "site", folder / "clone")
    return folder / "site/quorate"


@pytest.fixture
def package(installed: Path, tmp_path: Path) -> Path:
    """Return a clone's package that has the default build."""
    copy_project(tmp_path)
    shutil.copytree(installed / "_compiled", tmp_path / "src/quorate/_compiled")
    return tmp_path / "src/quorate"


def compile_default(package: Path, **variables: str) -> tuple[str, str]:
    return python(package.parents[1] / "scripts/compile.py", "default", **variables)


def test_pip_compiles_the_record_loops(installed: Path) -> None:
    assert report(installed) == ("default so\n", "")
    (wheel,) = installed.parent.glob("*.dist-info/WHEEL")
    assert "none-any" not in wheel.read_text()


@pytest.mark.parametrize("entry", ["cli", "cluster", "demos", "faults", "node"])
def test_each_package_with_an_entry_point_selects_the_compiled_code(installed: Path, entry: str) -> None:
    code = f"import quorate.{entry}, quorate.servers.kafka.protocol.record_loops{REPORT}"
    assert python("-c", code, PYTHONPATH=str(installed.parent)) == ("default so\n", "")


def test_a_build_is_not_mixed_with_sources_that_a_library_has_imported(installed: Path) -> None:
    code = f"import quorate.transactions.kafka{REPORT}"
    assert python("-c", code, PYTHONPATH=str(installed.parent)) == ("interpreted py\n", "")


def test_compiled_code_is_not_used_without_its_packages(installed: Path) -> None:
    version, _ = python("-S", "-m", "quorate", "--version", PYTHONPATH=str(installed.parent))
    assert version.endswith("(interpreted build)\n")


def test_the_variable_limits_the_build(installed: Path) -> None:
    assert report(installed, QUORATE_BUILD="interpreted") == ("interpreted py\n", "")
    assert report(installed, QUORATE_BUILD="full") == ("default so\n", "")
    assert "ignoring QUORATE_BUILD=fast, expected one of full," in report(installed, QUORATE_BUILD="fast")[1]


@pytest.mark.parametrize("name", [LOOPS, "servers/kafka/protocol/errors.py"])
def test_an_edit_is_never_hidden(package: Path, name: str) -> None:
    """The edit keeps the file's size and time. Undoing it makes the compiled code valid again."""
    path = package / name
    before, status = path.read_bytes(), path.stat()
    path.write_bytes(before[:3] + b"_" + before[4:])
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    build, warning = report(package)
    assert build == "interpreted py\n"
    assert warning.startswith(f"quorate: {name} has changed since the default build was compiled")
    path.write_bytes(before)
    assert report(package) == ("default so\n", "")


def test_a_stale_full_build_leaves_the_default_one(package: Path) -> None:
    folder = package / builds.FOLDER
    modules, sources = marshal.loads((folder / "default.manifest").read_bytes())
    (folder / "full.manifest").write_bytes(marshal.dumps((modules, sources | {"deleted.py": b"hash"})))
    build, warning = report(package)
    assert build == "default so\n"
    assert "deleted.py has changed since the full build was compiled, so the default build runs" in warning


def test_a_group_depends_on_the_interpreted_modules_that_it_imports() -> None:
    """mypyc copies their constants into the compiled code."""
    assert {LOOPS, "servers/kafka/protocol/errors.py", "common/environment.py"} <= set(SCRIPT["inputs"]("kafka"))


def test_current_code_is_not_compiled_again(package: Path) -> None:
    assert compile_default(package, CC="absent") == ("", "")


@pytest.mark.parametrize(
    ("source", "compiler", "reason"),
    [("", "absent", "the C compiler absent is not installed"), ("STEP += ''\n", "", "compiling records failed")],
)
def test_the_default_build_is_optional(package: Path, source: str, compiler: str, reason: str) -> None:
    (package / LOOPS).write_text(f"STEP = 1\n{source}")
    assert f"will run interpreted, which is slower, because {reason}" in compile_default(package, CC=compiler)[1]


@pytest.mark.soak
def test_the_default_build_keeps_what_a_running_full_one_has_finished(package: Path) -> None:
    """That is ``make up`` during ``make compile``, whose manifest is written last."""
    folder = package / builds.FOLDER
    (records,) = folder.glob("records-*")
    for name in ("zookeeper-finished", "records-old"):
        (folder / name).mkdir()
    (package / LOOPS).write_text("STEP = 1\n")
    compile_default(package)
    assert report(package) == ("default so\n", "")
    assert (folder / "zookeeper-finished").exists()
    assert not records.exists()
    assert not (folder / "records-old").exists()


@pytest.mark.soak
def test_an_edit_during_the_compilation_is_not_compiled_in(package: Path) -> None:
    """It would stay in the compiled code after it is undone."""
    (package / LOOPS).write_text("STEP = 1\n")
    compile_with_edit = f"""
import runpy, subprocess
script = runpy.run_path({str(package.parents[1] / "scripts/compile.py")!r})
run = subprocess.run
def edit_and_run(*arguments, **options):
    (script["SOURCES"] / {LOOPS!r}).write_text("STEP = 2")
    return run(*arguments, **options)
subprocess.run = edit_and_run
script["compile_build"]("default", script["SOURCES"])
"""
    python("-c", compile_with_edit)
    (package / LOOPS).write_text("STEP = 1\n")
    assert report(package, "print(record_loops.STEP)") == ("default so\n1\n", "")


def test_nested_functions_form_no_cycles() -> None:
    """Compiled, a nested function is in a cycle if it or a sibling refers to it (scripts/compile.py)."""
    found = set()
    for path in " ".join(SCRIPT["GROUPS"].values()).split():
        for outer in ast.walk(ast.parse((SCRIPT["SOURCES"] / f"{path}.py").read_bytes())):
            if isinstance(outer, ast.FunctionDef):
                inner = [node for node in ast.walk(outer) if isinstance(node, ast.FunctionDef | ast.Lambda)]
                inner = [node for node in inner if node is not outer]
                used = {node.id for each in inner for node in ast.walk(each) if isinstance(node, ast.Name)}
                if any(isinstance(node, ast.FunctionDef) and node.name in used for node in outer.body):
                    found.add(f"{path}:{outer.name}")
    # Only a few of these are in progress at a time, and they keep nothing large.
    assert found == {
        "servers/kafka/log/files/tasks:run_as_step",
        "servers/zookeeper/persistence/store:_install",
        "servers/zookeeper/persistence/store:take_snapshot",
    }


def test_other_tools_discard_the_compiled_code(package: Path) -> None:
    (package.parents[1] / "requirements/compile.txt").write_text("librt==1\n")
    assert "all compiled code is removed" in compile_default(package, CC="absent")[0]
    assert report(package) == ("interpreted py\n", "")


def test_the_record_loops_pass_their_tests_interpreted() -> None:
    """``make test`` runs them compiled."""
    python(
        "-m",
        "pytest",
        "-q",
        ROOT / "tests/servers/unit/kafka/protocol/test_record_loops.py",
        QUORATE_BUILD="interpreted",
    )
