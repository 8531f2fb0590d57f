"""Each rule of scripts/conventions.py reports a violation."""

from pathlib import Path

import pytest
from scripts import conventions

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"servers/kv/a.py": 'def f(a):\n    """Do.\n\n    Args:\n        b: B.\n    """'}, "f has no parameter b"),
        ({"servers/kv/a.py": 'class C:\n    """A.\n\n    Args:\n        b: B.\n    """'}, "C has no parameter b"),
        ({"servers/kv/a.py": "def f():\n    import random"}, "only the types Random and UUID"),
        ({"servers/kv/a.py": "from uuid import uuid4"}, "only the types Random and UUID"),
        ({"node/a.py": "os.fsync(1)"}, "os.fsync is not portable"),
        ({"node/a.py": "from socket import SOCK_CLOEXEC"}, "socket.SOCK_CLOEXEC is not portable"),
        ({"node/a.py": 'open(f"/proc/{pid}/stat")'}, "macOS has no /proc/"),
        ({"servers/kv/a.py": "_SECOND = 10**9"}, "_SECOND defines a unit of time again"),
        ({"servers/kv/a.py": "WAIT_MS: Final = 5"}, "WAIT_MS has a unit in its name"),
        ({"servers/kv/a.py": "A, PAUSE_SECONDS_MAX = 1, 2"}, "PAUSE_SECONDS_MAX has a unit in its name"),
        ({"servers/kv/a.py": "datetime.now()"}, "must not read the clock"),
        (
            {"servers/kv/a.py": "class Client: ...", "servers/kv/b.py": "class Client: ..."},
            "kv has 2 classes named Client",
        ),
        (
            {"servers/kv/a.py": "class Member: ...", "kafka/a.py": "class Member: ..."},
            "quorate has 2 classes named Member",
        ),
        ({f"servers/kv/m{number}.py": "" for number in range(26)}, "the folder has 26 modules"),
    ],
)
def test_a_violation_is_reported(
    files: dict[str, str],
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    for name, source in files.items():
        path = conventions.PACKAGE / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(source)
    assert conventions.main([]) == 1
    assert message in capsys.readouterr().out


@pytest.mark.parametrize(
    ("options", "docstring", "missing"),
    [
        ("", "Put.", "a, b, c"),
        ("", "Put.\n\nArgs:\n    a: A,\n        b: not an entry.\n    *c: C.", "b"),
        ("", "Put.\n\nArgs:\n    a: A.\n    b: B.\n    *c: C.", ""),
        ("", "Put. See ``aio.Client.put``.", ""),
        ("", "Put. See ``aio.Client.get``.", "a, b, c"),
        ("\n    options:\n      members: [other]", "Put.", ""),
    ],
)
def test_a_method_in_the_api_reference_describes_its_parameters(
    options: str, docstring: str, missing: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    base = f"class Base:\n    def put(self, a, b, *c):\n        {docstring!r}\n"
    files = {
        conventions.API_REFERENCE / "kv.md": f"::: quorate.servers.kv{options}\n",
        conventions.PACKAGE / "servers/kv/__init__.py": "from quorate.servers.kv.a import Client\n__all__ = ['Client']",
        conventions.PACKAGE / "servers/kv/a.py": base + "class Client(Base):\n    'A client.'",
    }
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    expected = [f"put is public; expected Args: for {missing}"] if missing else []
    assert [text for _, _, text in conventions.check_package()] == expected


@pytest.mark.parametrize(
    ("text", "is_reported"),
    [
        ("This needs `NAME[postgres]`.", True),
        ("请安装NAME[test]。", True),
        ("pip install NAME", True),
        ("Run pip install NAME.", True),
        ("python -m pip install --upgrade pytest 'NAME>=0.1'", True),
        ("uv tool install NAME", True),
        ("uv add NAME", True),
        ("uvx NAME up", True),
        ("pip install 'PATH/TO/CLONE[test]'", False),
        ("pip install '../NAME[test]'", False),
        ('pipx install "NAME-server[standard] @ git+https://example.org/NAME"', False),
        ("pip install . && NAME up", False),
        ("pip install .\nNAME up", False),
        ("Run `pip install .`, and then `NAME up`.", False),
    ],
)
def test_no_file_installs_the_other_project_on_pypi(
    text: str, is_reported: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path(".venv").mkdir()
    for name in ("page.md", ".venv/page.md"):
        # The cases have a placeholder, because the rule also applies to this file.
        Path(name).write_text("# Title\n" + text.replace("NAME", "quorate"), encoding="utf-8")
    assert conventions.main([]) == int(is_reported)
    locations = [line.partition(": ")[0] for line in capsys.readouterr().out.splitlines()]
    assert locations == (["page.md:2"] if is_reported else [])
