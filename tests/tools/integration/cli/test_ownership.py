"""Commands use only the user's own data folders, and children import nothing from the current folder."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

import quorate
from quorate.cli.main import main
from quorate.cluster import launcher, ownership
from quorate.cluster.control_client import ControlClient
from quorate.cluster.data_dir import LOCK, DataFolder
from quorate.errors import UsageError
from quorate.runtime.process import interpreter

REFUSAL = "quorate up --adopt"
needs_git = pytest.mark.skipif(not shutil.which("git"), reason="Git is not installed")


def create(path: Path) -> Path:
    folder = DataFolder(str(path))
    folder.mark(())
    os.close(folder.lock)
    return path


@pytest.fixture
def cloned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """``./data``, which is a copy of a stranger's folder with its seal."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "stranger"))
    shutil.copytree(create(tmp_path / "original"), tmp_path / "data")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "user"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "data"


@pytest.mark.parametrize("line", ["down", "status", "logs", "fault members", "ui", "member list", "backup kv out"])
@pytest.mark.parametrize("options", [[], ["--data-dir=data"]])
@pytest.mark.usefixtures("cloned")
def test_commands_refuse_a_cloned_folder(line: str, options: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*line.split(), *options]) == 2
    assert REFUSAL in capsys.readouterr().err


def test_the_control_client_refuses_a_cloned_folder(cloned: Path) -> None:
    with pytest.raises(UsageError, match=REFUSAL):
        ControlClient(str(cloned))


@pytest.mark.slow
def test_up_reads_a_cloned_folder_only_once_it_is_adopted(cloned: Path) -> None:
    (cloned / "settings.json").write_text("{")
    for options, message in (([], REFUSAL), (["--adopt"], "is damaged"), ([], "is damaged")):
        done = subprocess.run(launcher.quorate("up", *options), capture_output=True, text=True, timeout=TIMEOUT_S)
        assert message in done.stderr


def test_a_folder_with_only_a_link_is_not_empty(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / LOCK).symlink_to("../outside")
    with pytest.raises(UsageError, match=REFUSAL):
        create(tmp_path / "data")
    assert not (tmp_path / "outside").exists()


@pytest.mark.parametrize("name", [ownership.SEAL, f"{ownership.SEAL}/proofs"])
def test_a_link_cannot_borrow_a_seal(cloned: Path, tmp_path: Path, name: str) -> None:
    own = create(tmp_path / "own")
    (cloned / name).rename(tmp_path / "removed")
    (cloned / name).symlink_to(own / name)
    with pytest.raises(UsageError, match=REFUSAL):
        create(cloned)


def git(work_tree: Path, *arguments: str) -> None:
    environment = {"PATH": os.environ["PATH"]}
    subprocess.run(["git", *arguments], cwd=work_tree, env=environment, check=True, capture_output=True)


@needs_git
@pytest.mark.parametrize("name", ["settings.json", "postgres/1/data/postgresql.auto.conf", "link"])
def test_a_file_from_git_is_refused_in_an_own_folder(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    git(tmp_path, "init")
    data = create(tmp_path / "app" / "data")
    if name == "link":
        (data / name).symlink_to("../outside")
    else:
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).touch()
    git(tmp_path, "add", "--force", str(data / name))
    # Neither of these hides the repository.
    git(data, "init", "--bare")
    monkeypatch.setenv("GIT_INDEX_FILE", str(tmp_path / "missing"))
    with pytest.raises(UsageError, match=f"Git tracks 'app/data/{name}'"):
        create(data)
    git(tmp_path, "rm", "-r", "--cached", str(data))
    create(data)


@needs_git
def test_a_folder_in_a_repository_is_usable_and_git_runs_no_program(tmp_path: Path) -> None:
    git(tmp_path, "init")
    create(tmp_path / "data")
    for name in ("data/.gitignore", "data.txt"):
        (tmp_path / name).touch()
        git(tmp_path, "add", "--force", name)
    git(tmp_path, "config", "core.fsmonitor", "touch ran")
    create(tmp_path / "data")
    assert not (tmp_path / "ran").exists()


@needs_git
def test_git_ignores_the_whole_folder(tmp_path: Path) -> None:
    git(tmp_path, "init")
    (create(tmp_path / "data") / "cluster.key").touch()
    git(tmp_path, "add", ".")
    create(tmp_path / "data")  # It would refuse a folder with a staged file.


def test_a_copy_is_usable(tmp_path: Path) -> None:
    shutil.copytree(create(tmp_path / "own"), tmp_path / "copy")
    create(tmp_path / "copy")


def test_a_moved_folder_is_usable_without_a_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", os.devnull)
    create(create(tmp_path / "own").rename(tmp_path / "moved"))


def test_a_folder_that_all_can_change_is_refused(tmp_path: Path) -> None:
    create(tmp_path / "own").chmod(0o777)
    with pytest.raises(UsageError, match="chmod -R o-w"):
        create(tmp_path / "own")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("name", [".", ownership.SEAL])
def test_root_refuses_the_folder_of_another_user(tmp_path: Path, name: str) -> None:
    os.chown(create(tmp_path / "own") / name, 65534, -1)
    with pytest.raises(UsageError, match=REFUSAL):
        create(tmp_path / "own")


def test_one_module_builds_the_command_of_a_python_child() -> None:
    root = Path(quorate.__file__).parent
    texts = {str(path.relative_to(root)): path.read_text() for path in root.rglob("*.py")}
    users = {name for name, text in texts.items() if "sys.executable" in text.replace("dirname(sys.executable)", "")}
    # These print an install command, and compare interpreters.
    assert users - {"common/extras.py", "testing/fork_client.py"} == {"runtime/process/interpreter.py"}


def test_a_child_ignores_the_current_folder(tmp_path: Path) -> None:
    (tmp_path / "selectors.py").write_text("raise SystemExit(1)")
    subprocess.run(interpreter.command("-c", "import selectors"), cwd=tmp_path, check=True)
    with interpreter.safe_path():
        subprocess.run([sys.executable, "-c", "import selectors"], cwd=tmp_path, check=True)
