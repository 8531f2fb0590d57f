"""The verdict on scripts in real processes. Only the command's own exception counts, never that of a worker."""

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from quorate.explore import failures
from quorate.explore.process import KeptProcess
from quorate.explore.subject import Ending

WRONG, ERROR, UNKNOWN = Ending.ASSERTION_FAILED, Ending.ERROR, Ending.UNCLASSIFIED
PYTHON, NODE = (sys.executable, "-c"), ("node", "-e")
LAUNCHER = ("sh", "-c", '"$@"; exit $?', "sh")
WORKER = "import subprocess, sys; subprocess.run([sys.executable, '-c', 'assert 0'])\n"
NODE_WORKER = "child_process.spawnSync('node', ['-e', 'assert(0)'], {stdio: 'inherit'});"
UNITTEST = "import unittest\nclass T(unittest.TestCase):\n def test(self):\n  {}\nunittest.main()"
CASES = {
    "assertion": (*PYTHON, "import atexit; atexit.register(print, 'OSError: closed'); assert 0", WRONG),
    "error": (*PYTHON, WORKER + "raise OSError", ERROR),
    "exit": (*PYTHON, WORKER + "sys.exit(1)", UNKNOWN),
    "exit with a text": (*PYTHON, WORKER + "sys.exit('timed out')", UNKNOWN),
    "fork": (*PYTHON, "import os\nassert os.fork()\nos.wait()\nexit(1)", UNKNOWN),
    "launcher": (*LAUNCHER, *PYTHON, WORKER + "assert 0", WRONG),
    "launcher, exit": (*LAUNCHER, *PYTHON, WORKER + "sys.exit(1)", UNKNOWN),
    "two scripts": ("sh", "-c", f"'{sys.executable}' -c 'assert 0'; '{sys.executable}' -c 'exit(1)'", UNKNOWN),
    "npm": ("npm", "exec", "--offline", "-c", "node -e 'assert(0)'", WRONG),
    "except": (*PYTHON, "try: 1 / 0\nexcept Exception: assert False", UNKNOWN),
    "finally": (*PYTHON, "try: 1 / 0\nfinally: assert False", UNKNOWN),
    "clean-up": (*PYTHON, "try: assert 0\nfinally: raise OSError", UNKNOWN),
    "exec": (*PYTHON, "import os, sys; os.execv(sys.executable, [sys.executable, '-c', 'assert 0'])", WRONG),
    "library": (*PYTHON, "exec(compile('assert 0', '/site-packages/kafka/conn.py', 'exec'))", ERROR),
    "own package": (*PYTHON, "exec('assert 0', {'__name__': 'kafka.test_orders'})", WRONG),
    "unittest": (*PYTHON, UNITTEST.format("self.assertEqual(1, 2)"), WRONG),
    "unittest, except": (*PYTHON, UNITTEST.format("try: 1 / 0\n  except Exception: self.fail()"), UNKNOWN),
    "unittest, clean-up": (*PYTHON, UNITTEST.format("try: self.fail()\n  finally: raise OSError"), UNKNOWN),
    "unittest, tearDown": (*PYTHON, UNITTEST.format("self.fail()\n def tearDown(self): raise OSError"), UNKNOWN),
    "unittest, subclass": (*PYTHON, UNITTEST.format("raise type('Twice', (AssertionError,), {})"), WRONG),
    "node, cause": (*NODE, "try { assert(0) } catch (cause) { throw Error('gave up', {cause}) }", UNKNOWN),
    "node, no prototype": (*NODE, "throw Object.create(null)", ERROR),
    "node": (*NODE, "(async () => assert.equal(1, 2))()", WRONG),
    "node, error": (*NODE, NODE_WORKER + "throw Error('lost')", ERROR),
    "node, exit": (*NODE, NODE_WORKER + "process.exit(1)", UNKNOWN),
    "node, catch": (*NODE, "try { lost() } catch { assert.fail('no') }", UNKNOWN),
    "node:test, catch": (*NODE, "require('node:test')('a', () => assert.fail('no'))", UNKNOWN),
}


# `make test` needs no Node.js.
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.compat] if name.startswith(("node", "npm")) else []) for name in CASES],
)
def test_a_script(name: str, tmp_path: Path) -> None:
    *words, expected = CASES[name]
    if not shutil.which(str(words[0])):
        pytest.skip(f"{words[0]} is not installed")
    with closing(KeptProcess(list(map(str, words)), failures.environment(os.environ, str(tmp_path)))) as process:
        assert process.run(280) == 1
        verdict = failures.read(str(tmp_path), process.pid, process.output(), clients=())
    assert (verdict[0] if verdict else UNKNOWN) is expected, verdict


def test_a_command_that_is_a_client_is_no_launcher(tmp_path: Path) -> None:
    words = [*LAUNCHER, *PYTHON, "assert 0"]
    with closing(KeptProcess(words, failures.environment(os.environ, str(tmp_path)))) as process:
        assert process.run(280) == 1
        assert failures.read(str(tmp_path), process.pid, process.output(), clients={process.pid}) is None


def test_a_script_whose_parent_is_a_client_is_a_worker(tmp_path: Path) -> None:
    words = [*LAUNCHER, *LAUNCHER, *PYTHON, "import os; os.write(1, b'%d ' % os.getppid()); raise OSError"]
    with closing(KeptProcess(words, failures.environment(os.environ, str(tmp_path)))) as process:
        assert process.run(280) == 1
        assert failures.read(str(tmp_path), process.pid, "", clients={int(process.output().split()[0])}) is None


def test_an_interrupted_commands_other_groups_can_clean_up(tmp_path: Path) -> None:
    """A test cluster's supervisor gets no SIGINT. It removes its folder when its owner has ended."""
    # The keeper's grace period never ends.
    (tmp_path / "sitecustomize.py").write_text("import time; time.monotonic = lambda: 0.0")
    environment, folder = {**os.environ, "PYTHONPATH": str(tmp_path)}, tmp_path / "data"
    folder.mkdir()
    helper = (
        "import os, time; owner = os.getppid(); print('ready', flush=True)\n"
        "while os.getppid() == owner: time.sleep(0.1)\n"
        f"os.rmdir({str(folder)!r})"
    )
    command = "import subprocess, sys; subprocess.Popen(sys.argv[1:], process_group=0).wait()"
    with closing(KeptProcess([*PYTHON, command, *PYTHON, helper], environment)) as process:
        process.run(280, lambda: "ready" in process.output())
    assert not folder.exists()


def test_the_users_sitecustomize_still_runs(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.mine = 7")
    environment = failures.environment({"PYTHONPATH": str(tmp_path)}, str(tmp_path))
    with closing(KeptProcess([*PYTHON, "import sys; sys.exit(sys.mine)"], environment)) as process:
        assert process.run(280) == 7
