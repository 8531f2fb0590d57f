"""Reads an OpenAPI document, and builds the command with which Schemathesis sends requests for it."""

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlsplit

import yaml

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.explore.application.web_client import WebRequest
from quorate.runtime.process import interpreter

_METHODS: Final = ("get", "post", "put", "patch", "delete")
_PARAMETER: Final = re.compile(r"\{[^}]*\}")
_ABOUT_THE_USER: Final = re.compile(r"\b(me|self|current|whoami)\b|info$|profile$", re.IGNORECASE)
_LOGOUT: Final = re.compile(r"(log|sign)[-_]?out", re.IGNORECASE)
_OPTIONS: Final = (
    "--phases=examples,fuzzing,stateful",
    "--mode=positive",
    "--max-examples=8",
    "--seed=1",
    "--no-shrink",
    "--continue-on-failure",
    "--checks=not_a_server_error",
    "--exclude-checks=not_a_server_error",
    "--suppress-health-check=all",
    "--max-redirects=0",
    "--request-timeout=600",
    "--generation-database=none",
    "--generation-codec=ascii",
    "--generation-allow-x00=false",
    "--generation-with-security-parameters=false",
    "--no-color",
)


class ApiOperation(NamedTuple):
    """A method and a path of the document. The path includes the base path, and has ``{id}`` for each parameter."""

    method: str
    path: str

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


class Document(NamedTuple):
    """The operations of an API, and the headers of its login."""

    operations: Sequence[ApiOperation]
    """The operations, with those first that a path matches most exactly."""
    token_headers: Sequence[str]
    """The headers in which the API expects a key."""

    def plain_reads(self, app: str) -> list[WebRequest]:
        """Return a request for each GET route without parameters. Those that seem to show the user come first."""
        paths = [each.path for each in self.operations if each.method == "GET" and "{" not in each.path]
        paths.sort(key=lambda path: (not _ABOUT_THE_USER.search(path), len(path)))
        return [WebRequest(app, "GET", quote(path).encode(), (), b"") for path in paths if not _LOGOUT.search(path)]

    def operation_of(self, request: WebRequest) -> ApiOperation | None:
        path = request.target.decode().partition("?")[0]
        for operation in self.operations:
            if operation.method == request.method:
                pattern = "[^/]*".join(map(re.escape, operation.path.split("{id}")))
                if re.fullmatch(pattern, path):
                    return operation
        return None


def parse(content: bytes, where: str) -> Document:
    """Return the document in JSON or YAML. Raises UsageError, which names ``where``."""
    try:
        return _document(json.loads(content) if content.lstrip().startswith(b"{") else yaml.safe_load(content))
    except (ValueError, LookupError, TypeError, AttributeError, yaml.YAMLError):
        start = content[:80].decode(errors="replace")
        raise UsageError(f"{where}: expected an OpenAPI document with paths, found {start!r}") from None


def _document(root: Mapping[str, Any]) -> Document:
    base = root.get("basePath") or urlsplit((root.get("servers") or [{}])[0].get("url", "")).path
    operations = [
        ApiOperation(method.upper(), base.rstrip("/") + _PARAMETER.sub("{id}", path))
        for path, item in root["paths"].items()
        for method in item
        if method in _METHODS
    ]
    if not operations:
        raise ValueError("no operations")
    schemes = root.get("securityDefinitions") or root.get("components", {}).get("securitySchemes") or {}
    headers = [scheme["name"] for scheme in schemes.values() if scheme.get("in") == "header"]
    return Document(sorted(operations, key=lambda each: (each.path.count("{"), -len(each.path))), headers)


def command(document: Path, url: str) -> str:
    """Return the shell command that sends requests to ``url``. Raises MissingExtraError."""
    with importing("openapi", "Generating requests from an OpenAPI document"):
        if not find_spec("schemathesis"):  # Importing it takes a second.
            raise ImportError("No module named 'schemathesis'", name="schemathesis")
    argv = interpreter.command("-m", "schemathesis.cli", "run", str(document), f"--origin={url}", *_OPTIONS)
    return f'cd "$SCRATCH" && {shlex.join(argv)}'  # It writes files into its working directory.
