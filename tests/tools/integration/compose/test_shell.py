"""A script is either refused, or leaves the same files and starts the same servers as in ``/bin/sh``."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, reject, settings
from hypothesis import strategies as st
from tests.support.limits import TIMEOUT_S

from quorate.cluster.compose.files import Files, MissingFileError, Mount, Project
from quorate.cluster.compose.shell import Shell
from quorate.cluster.compose.shell_syntax import UnsupportedError
from quorate.cluster.compose.text import Origin

pytestmark = pytest.mark.slow

FILES = {
    "a.conf": "port 1\n\n  a.b $A ${B} a,a\n#x/y\n",
    "b.conf": "a b\tc",
    "sub/a.conf": "inner\n",
    "child.sh": 'echo "$A/$B/$1"; A=child; export B\n',
}
PATHS = [*FILES, "c.conf", "sub/b.conf", "sub/c.conf", "out.log"]
VARIABLES = {"A": " one  two"}
SERVER = '#!/bin/sh\nprintf "%s|" "${A-unset}" "${B-unset}" "$@" "$(cat)" >> "$CALLS"\n'
Texts = st.SearchStrategy[str]


def one(*texts: str) -> Texts:
    return st.sampled_from(texts)


def form(template: str, *parts: Texts) -> Texts:
    return st.tuples(*parts).map(lambda values: template % values)


def joined(parts: Texts, separator: str = "") -> Texts:
    return st.lists(parts, min_size=1, max_size=3).map(separator.join)


NAMES = one("A", "B")
TARGETS = one("a.conf", "b.conf", "c.conf")
PIECES = one(
    "a", "b,", "=", "$A", "${B}", "${B:-x y}", "$1", "''", "' $A'", '""', r"\$", r"\"", "`echo $A`", "$(cat b.conf)",
    "$(B=inner; echo $B)",
)  # fmt: skip
WORD = joined(PIECES | form('"%s"', joined(PIECES)))
NOISE = st.text("aA1 \n\\'\"${}()`*?[]~#=:-", max_size=5)
WORDS = joined(WORD, " ") | one('"$@"') | NOISE
EDIT_PATTERN = joined(one("a", "^", "$", ".", ".*", " ", r"\$", r"\.", r"\/", "{B}", "+", "*"))
EDITS = form("'/%s/d'", EDIT_PATTERN) | form(
    "'s/%s/%s/%s'", EDIT_PATTERN, joined(one("", "x", "&", r"\&", r"\/", r"\\")), one("", "g")
)
FILTERS = form("sed %s", EDITS) | one(
    "cat", "tr , ' '", "awk '{print $1}'", "server", *(["envsubst"] if shutil.which("envsubst") else [])
)
PRINTERS = st.one_of(
    form("%s %s", one("echo", "printf '<%s>'", r"printf '%s=%s\n'", "f", "sh child.sh", "B=own ./child.sh"), WORDS),
    form("cat %s", TARGETS),
    form("sed %s %s", EDITS, TARGETS),
    form("%s < %s", FILTERS, TARGETS),
)
TESTS = st.one_of(
    one("true", "false", "mkdir sub", "chmod +r c.conf", "cat c.conf >/dev/null").map(lambda text: f"{text} && :"),
    form("[ %s %s ]", one("-n", "-z", "! -z"), WORD),
    form("test %s %s %s", WORD, one("=", "!="), WORD),
    form("[ -f %s ]", TARGETS),
)
COMMANDS = st.one_of(
    PRINTERS,
    form("%s %s %s", PRINTERS | form("%s | %s", PRINTERS, FILTERS), one(">", ">>"), TARGETS),
    form("%s%s=%s", one("", "export ", "local "), NAMES, WORD),
    form("%s %s", one("export", "unset"), NAMES),
    form("%sserver %s >/dev/null", one("", "B=own ", "exec "), WORDS),
    form("{ cat <<%s\n\t%s\nEND\n}", one("END", "-END", "'END'"), WORDS),
    form("%s %s", one("touch", "rm -f", "cp a.conf", "cp sub/a.conf"), TARGETS),
    form("sed -i -e %s %s", EDITS, TARGETS),
    one(
        "set -e", "set -u", "exit 0", ". ./child.sh", "cp b.conf sub", "B=$(cd sub; cat a.conf)", "echo a >&2", "false"
    ),
)


def compound(inner: Texts) -> Texts:
    return st.one_of(
        form("%s%s%s", inner, one("; ", "\n", " && ", " || ", " # a\n"), inner),
        form("[ -f %s ] %s %s", TARGETS, one("&&", "||"), inner),
        form("if %s; then %s; elif %s; then echo second; else %s; fi", TESTS, inner, TESTS, inner),
        form("for %s in %s; do %s; done", NAMES, WORDS, inner),
        form("{ %s; } >> %s", inner, TARGETS),
        form("g() { local A=%s; %s; }; g %s", WORD, inner, WORDS),
        form("B=$(%s)", inner),
        form("{ { %s; } & wait; } >/dev/null", inner),
    )


SCRIPTS = form(
    'f() { local B="$1"; echo "$B$2"; }\n{\n%s\n} > out.log\nserver "$A" "$B"',
    joined(st.recursive(COMMANDS, compound, max_leaves=3), "\n"),
)


def evaluated(script: str) -> dict[str, str]:
    files = Files(Project(()))
    files.working_dir = "/work"
    for path, text in FILES.items():
        files.mount(path, Mount(text.encode(), Origin(path)))
    shell = Shell(files, VARIABLES, {}, "server", Origin("script"))
    shell.run(["sh", "-c", script, "sh", "first", "", "x y"])
    fields = []
    for call in shell.calls:
        fields += [*(call.environment.get(name, "unset") for name in "AB"), *call.arguments, call.input.rstrip("\n")]
    return {"calls": "|".join([*fields, ""])} | {path: files.read_text(path) for path in PATHS if files.is_file(path)}


def executed(script: str) -> dict[str, str]:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "sub").mkdir()
        for path, text in {**FILES, "server": SERVER, "calls": ""}.items():
            (folder / path).touch(0o700)
            (folder / path).write_text(text)
        variables = {**VARIABLES, "PATH": f"{folder}:{os.environ['PATH']}", "CALLS": f"{folder}/calls"}
        command = ["/bin/sh", "-c", script, "sh", "first", "", "x y"]
        subprocess.run(command, cwd=folder, env=variables, input=b"", capture_output=True, timeout=TIMEOUT_S)
        return {path: (folder / path).read_text() for path in ["calls", *PATHS] if (folder / path).exists()}


@pytest.mark.parametrize("count", [200, pytest.param(800, marks=pytest.mark.soak)])
def test_an_accepted_script_has_the_effect_that_it_has_in_sh(count: int) -> None:
    @settings(max_examples=count, suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much])
    @given(SCRIPTS)
    def compare(script: str) -> None:
        try:
            found = evaluated(script)
        except UnsupportedError, MissingFileError:
            reject()  # Only accepted scripts count as examples.
        assert found == executed(script)

    compare()


@pytest.mark.parametrize(
    "script",
    [
        "B=outer; f() { local B=inner; }; f; server $B",
        "B=outer; A=$(B=inner; echo $B); server $A $B",
        "B=own server; B=hidden; ./child.sh > c.conf; exec server; server again",
        "mkdir -p sub && chmod +r *.conf || true; server",
    ],
)
def test_scopes_and_skipped_commands(script: str) -> None:
    assert evaluated(script) == executed(script)


@pytest.mark.parametrize(
    "line",
    [
        "tail -n +2 a.conf > c.conf",
        "f() { return 1; }; f",
        "if ls c.conf; then B=1; fi",
        "set -- a",
        "set -a",
        "(B=1)",
        "IFS=,",
        "server $((1 + 1))",
        "cat *.conf",
        "cp -n a.conf b.conf",
        "mkdir x.old; cp a.conf x.old; echo b >> x.old/a.conf",
        r"echo 'a\nb' > c.conf",
        "sed s/a/b/ a.conf > a.conf",
        "mkdir sub || B=1",
        "B=$(server)",
        "server a.conf & echo b > a.conf",
        "until B=$(getent hosts a); do sleep 1; done",
        "until nc -z a 1; do echo a >> c.conf; done",
        "server && exit 0",
        "true || echo `",
        "true || echo `(`",
        "exit 1",
    ],
)
def test_what_is_not_modeled_is_refused_with_its_line(line: str) -> None:
    with pytest.raises(UnsupportedError) as raised:
        evaluated(f"true\n{line}\nserver")
    assert raised.value.line == 2


@pytest.mark.parametrize("question", ["mkdir -p sub; cat c.conf >/dev/null", "cat c.conf 2>/dev/null"])
def test_a_silenced_cat_of_a_missing_file_is_not_taken_to_succeed(question: str) -> None:
    with pytest.raises(MissingFileError):
        evaluated(f"{question} && echo found >> a.conf; server")
