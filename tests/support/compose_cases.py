"""Compose projects with one service, and Docker Compose's own answers for them.

After changing a case, record the answers again: ``python -m tests.support.compose_cases PATH/TO/docker-compose``.
conda-forge has that program as ``docker-compose``.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

ANSWERS = Path(__file__).with_name("compose_answers.json")
VARIABLES = {"SET": "outer", "EMPTY": ""}
Files = Mapping[str, str | bytes]

_HEAD = "services:\n  a:\n    image: redis\n"


def inline(value: str) -> str:
    return f"{_HEAD}    environment:\n      P: {value}\n"


def from_file(content: str | bytes, entry: str = "a.env") -> Files:
    return {"compose.yaml": f"{_HEAD}    env_file:\n      - {entry}\n", "a.env": content}


def command(text: str) -> Files:
    return {"compose.yaml": f"{_HEAD}    command: {json.dumps(text)}\n"}


_LINES = (
    *(r'P="pa\$word"', r"P='it\'s'", r'P="C:\\new"', r"P='C:\\new\n'", r'P="a\tb\qc\"d"', r"P=a\nb", r'P="\0101\09"'),
    *('P=\t"secret"', "P\t= secret", "\u3000P=secret", "export\tP=1", "export=1", "P: yaml", "密码=北京", "P[0]=1"),
    *(
        "P=a #b",
        "P=a#b",
        "P=a\t#b",
        "P= #b",
        'P="a" #b',
        'P="a" Q=b',
        'P="a\nb"',
        "P='a\n#b'",
        "P=",
        "P=a=b",
        "P=1\nP=2",
    ),
    *("P=$SET", "P='$SET'", "P=$$SET", "Q=1\nP=${Q}2", "SET=inner\nP=$SET", "SET\nMISSING", "P=pa$1", "P=a$", "P=0123"),
    *("\ufeffP=1", "P=1\r\nQ='2'\r\nSET\r", 'P="a\r\nb"', "P=a\u3000"),
    *("P＝secret", "set P=secret", 'P="secret', "P='secret", "P=${", "P=${MISSING:?why}", "; comment", 'P="a"b"'),
)
_RAW_LINES = ("P=pa$word", 'P="a" #b', " P= a ", "# c\nSET\nMISSING", "\ufeffP=1\r", "P Q=1")
_VALUES = (
    *("${A:-${B:-${C:-last}}}", "${EMPTY-a}${EMPTY:-b}", "${SET:+a}${EMPTY+b}${EMPTY:+c}${A+d}", "${SET:-${A:?no}}"),
    *("${A:-{{a}}}x${A:-b}", "${A:-a{b}", "${A:-a}}", "$SET中", "$é", "$$SET", "${1}", "${SET", "${SET/a/b}", "${}"),
    *(
        "0123",
        "0189",
        "000000",
        "123456",
        "1.10",
        "1.0",
        "1e3",
        "1234567.0",
        "0.00001",
        "0x1F",
        "0o17",
        "0b11",
        "1_000",
    ),
    *(
        "+5",
        "-0",
        ".5",
        "123e456",
        "12345678901234567890",
        "12345678901234567890123",
        "'0123'",
        "!!str 0123",
        "&x 0123",
    ),
    *("True", "yes", "off", "22:22", "2024-01-01", "2024-13-01", "2024-01-01T10:00:00.50Z", "2024-1-2 3:04:05", "~"),
    *("2024-01-01T10:00:00+08:00", "a\t", "a\t# comment", "\ta", "a\tb", "a\n      P: b", "|\n        0123"),
)
_COMMANDS = (r"""a "b\c" 'd\e' f\g "" h#i""", "a b;c", "a && b", "a 2>&1", "a 'b;c'", "a `b c` $$(d e)", "a 'b", "a\nb")
_ESCAPES = r"""a\nb "c\nd\te\rf\\n" 'g\nh'"""

CASES: dict[str, Files] = {
    **{f"line {line!a}": from_file(f"{line}\n") for line in _LINES},
    **{f"raw {line!a}": from_file(f"{line}\n", "{path: a.env, format: raw}") for line in _RAW_LINES},
    **{f"value {value!a}": {"compose.yaml": inline(value)} for value in _VALUES},
    **{f"command {text!a}": command(text) for text in (*_COMMANDS, _ESCAPES)},
    "a comment in GBK": from_file("# 密码\nP=1 # 密码\n".encode("gbk")),
    "an env file in UTF-16": from_file("P=1\r\n".encode("utf-16")),
    "an unknown format": from_file("P=1\n", "{path: a.env, format: ini}"),
    "an optional file": from_file("", "{path: b.env, required: False}"),
    "an optional file with no": from_file("", "{path: b.env, required: no}"),
    **{
        f"an override that lists {path} again": {
            **from_file("P=a\n", "a.env\n      - b.env"),
            "b.env": "P=b\n",
            "compose.override.yml": f"{_HEAD}    env_file: {path}\n",
        }
        for path in ("a.env", "./a.env")
    },
    "empty keys in an override": {
        "compose.yaml": f"{inline('base')}    command: a\n",
        "compose.override.yml": f"{_HEAD}    command:\n    environment:\n      # P: mine\n",
    },
    "an override with only comments": {"compose.yaml": inline("base"), "compose.override.yml": "# services:\n"},
    "an earlier env file": {**from_file("Q=1\n", "a.env\n      - b.env"), "b.env": "P=$Q\n"},
    "an env file that uses environment": from_file("P=$Q\n", "a.env\n    environment: {Q: own}"),
    "a name without a value": from_file("P=1\nSET=1\n", "a.env\n    environment: [P, SET]"),
    "a reset variable": {
        **from_file("P=file\n", "a.env\n    environment: {P: own}"),
        "compose.override.yml": inline("!reset null"),
    },
    "a compose file in UTF-16": {"compose.yaml": inline("北京").encode("utf-16")},
    "a compose file in GBK": {"compose.yaml": inline("北京").encode("gbk")},
    "a byte order mark and CRLF": {"compose.yaml": inline("a").replace("\n", "\r\n").encode("utf-8-sig")},
    "two documents": {"compose.yaml": f"{inline('a')}---\n{inline('b')}"},
    "merge keys": {"compose.yaml": f"x-a: &a {{P: a,Q: a}}\nx-b: &b {{Q: b,R: b}}\n{inline('c')}      <<: [*a, *b]\n"},
    ".env": {"compose.yaml": inline("$A$SET"), ".env": "A=1\nSET=2\n"},
    "COMPOSE_FILE in .env": {
        "compose.yaml": inline("base"),
        "test.yaml": inline("test"),
        ".env": "COMPOSE_PATH_SEPARATOR=;\nCOMPOSE_FILE=compose.yaml;test.yaml\n",
    },
    "COMPOSE_FILE in another folder": {
        "sub/compose.yaml": inline("$A$B"),
        "sub/.env": "A=inner\nB=inner\n",
        ".env": "COMPOSE_FILE=sub/compose.yaml\nA=outer\n",
    },
    "an override with another stem": {"compose.yaml": inline("base"), "docker-compose.override.yml": inline("mine")},
}


def write(folder: Path, files: Files) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)


def answer_of(program: str, files: Files) -> dict[str, Any] | None:
    """Return the service's variables and command, or None if Docker Compose refuses the project."""
    with tempfile.TemporaryDirectory() as folder:
        write(Path(folder), files)
        done = subprocess.run([program, "config", "--format=json"], cwd=folder, env=VARIABLES, capture_output=True)
    if done.returncode:
        return None
    service = json.loads(done.stdout.replace(b"$$", b"$"))["services"]["a"]
    variables = {name: value for name, value in service.get("environment", {}).items() if value is not None}
    return {"environment": variables, "command": service.get("command") or []}


if __name__ == "__main__":
    version = subprocess.run([sys.argv[1], "version"], capture_output=True, text=True, check=True).stdout.strip()
    answers = {"source": version} | {name: answer_of(sys.argv[1], files) for name, files in CASES.items()}
    lines = [f"  {json.dumps(name)}: {json.dumps(answer)}" for name, answer in answers.items()]
    ANSWERS.write_text("{\n" + ",\n".join(lines) + "\n}\n")
