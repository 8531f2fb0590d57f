"""A container gets the variables and the command that Docker Compose would give it."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from tests.support import compose_cases
from tests.support.compose_cases import CASES, Files, from_file, inline

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.document import Document, default_files
from quorate.cluster.compose.files import Project
from quorate.errors import ConfigError, UsageError
from quorate.runtime.net.container import ContainerNetwork

ANSWERS = json.loads(compose_cases.ANSWERS.read_bytes())


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", dict(compose_cases.VARIABLES))


def read(files: Files) -> dict[str, Any]:
    compose_cases.write(Path.cwd(), files)
    paths, variables = default_files()
    project = Project([Path.cwd()])
    definition = Document([path.absolute() for path in paths], project, variables).services["a"]
    if definition.errors:
        raise definition.errors[0]
    container = Container("a", definition.name.origin, "redis", ContainerNetwork("a", "127.0.0.1", {}, {}), project)
    container.environment.clear()
    container.configure(definition.keys, {})
    return {"environment": container.environment, "command": container.command}


@pytest.mark.parametrize("name", CASES)
def test_a_project_is_read_as_docker_compose_reads_it(name: str) -> None:
    if ANSWERS[name] is None:
        with pytest.raises(ConfigError, match=r"(a\.env|compose\.yaml):\d+: "):
            read(CASES[name])
    else:
        assert read(CASES[name]) == ANSWERS[name]


@pytest.mark.parametrize(
    ("files", "message"),
    [
        (from_file("A='1\n2'\n\nP=北京\n".encode("gbk")), r"a\.env:4: the text is not in UTF-8"),
        ({"compose.yaml": inline("北京").encode("gbk")}, r"compose\.yaml:5: the text is not in UTF-8"),
        (from_file("P=12\n" + "P=$P$P\n" * 40), r"a\.env:21: the variables expand to more than"),
        ({"compose.yaml": inline("${A:-" * 200 + "}" * 200)}, r"compose\.yaml:5: .* at most 100 levels"),
        ({"compose.yaml": inline("&x [*x]")}, r"compose\.yaml:5: a value contains itself"),
        ({".env": "COMPOSE_FILE=../compose.yaml\n"}, "is outside the project"),
    ],
)
def test_a_refusal_names_the_line_and_the_cause(files: Files, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        read(files)


@pytest.mark.parametrize(("name", "value"), [("COMPOSE_ENV_FILES", "other.env"), ("COMPOSE_DISABLE_ENV_FILE", "1")])
def test_a_variable_that_replaces_the_env_file_is_refused(
    name: str, value: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(name, value)
    with pytest.raises(UsageError, match=f"{name} is not supported"):
        read({"compose.yaml": inline("secret")})
