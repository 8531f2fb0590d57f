"""Reads an OpenAPI document, and builds the command with which Schemathesis sends requests for it.

Schemathesis also reads the document, so that both agree on its routes. A ``$ref`` may name any URL, so that happens in
a program of its own, inside the search's isolation: ``python -m … DOCUMENT RESULT``.
"""

import json
import re
import shlex
import sys
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.explore.application.web_client import WebRequest
from quorate.runtime.process import interpreter

_METHODS: Final = ("GET", "POST", "PUT", "PATCH", "DELETE")
_VERSION_KEY: Final = re.compile(r"""(^|[{,])\s*["']?(swagger|openapi)["']?\s*:\s*["']?[23]\.""", re.MULTILINE)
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
    unread: Sequence[tuple[str, str]] = ()
    """The routes that could not be read, each with the reason. The method is ``*`` for a whole path."""

    def plain_reads(self, app: str) -> list[WebRequest]:
        """Return a request for each GET route without parameters. Those that seem to show the user come first."""
        paths = [each.path for each in self.operations if each.method == "GET" and "{" not in each.path]
        paths.sort(key=lambda path: (not _ABOUT_THE_USER.search(path), len(path)))
        return [WebRequest(app, "GET", quote(path).encode(), (), b"") for path in paths if not _LOGOUT.search(path)]

    def operation_of(self, request: WebRequest) -> ApiOperation | None:
        path = _decoded(request.target.decode().partition("?")[0])
        for operation in self.operations:
            if operation.method == request.method:
                pattern = "[^/]*".join(map(re.escape, _decoded(operation.path).split("{id}")))
                if re.fullmatch(pattern, path):
                    return operation
        return None


def _decoded(path: str) -> str:
    """Resolve the escapes in a path, except those of slashes."""
    return "/".join(unquote(segment).replace("/", "%2F") for segment in path.split("/"))


def is_document(text: str) -> bool:
    """Return whether a text claims to be an OpenAPI document."""
    return bool(_VERSION_KEY.search(text))


def read(path: Path) -> Document:
    """Return the document in a file. Raises UsageError."""
    import schemathesis
    from schemathesis.core.result import Ok
    from schemathesis.errors import LoaderError, SchemathesisError

    try:
        schema = schemathesis.openapi.from_path(path, config=schemathesis.Config())
        base, results = schema.base_path.rstrip("/"), list(schema.get_all_operations())
    except (SchemathesisError, ValueError, TypeError, AssertionError, RecursionError) as error:
        details = [error.message, *error.extras] if isinstance(error, LoaderError) else [str(error)]
        raise UsageError(f"expected an OpenAPI document. {' '.join(map(str.strip, details))}") from None
    root = schema.raw_schema
    items = {name: item for name, item in (root.get("paths") or {}).items() if not name.startswith("x-")}
    routes = {(method, name) for name, item in items.items() for method in _own_methods(item)}
    reached, failures = set(), []
    for result in results:
        if isinstance(result, Ok):
            routes.add((result.ok().method.upper(), result.ok().path))
            reached.add(result.ok().path)
        else:
            failure = result.err()
            reached.add(failure.path or "")
            failures.append(((failure.method or "*").upper(), failure.path or "", " ".join(failure.message.split())))
    references = [name for name, item in items.items() if isinstance(item, dict) and "$ref" in item]
    failures += [("*", name, "its $ref leads to no operation") for name in references if name not in reached]

    def operation(method: str, name: str) -> ApiOperation:
        return ApiOperation(method, f"{base}/{_PARAMETER.sub('{id}', name).lstrip('/')}")

    unread = [(str(operation(method, name)), reason) for method, name, reason in failures]
    operations = {operation(method, name) for method, name in routes if method not in ("HEAD", "OPTIONS", "TRACE")}
    if not operations:
        reasons = "".join(f". {route}: {reason}" for route, reason in unread)
        raise UsageError(f"expected an OpenAPI document with operations, found none{reasons}")
    schemes = root.get("securityDefinitions") or (root.get("components") or {}).get("securitySchemes") or {}
    headers = [scheme["name"] for scheme in schemes.values() if scheme.get("in") == "header" and "name" in scheme]
    return Document(sorted(operations, key=lambda each: (each.path.count("{"), -len(each.path), each)), headers, unread)


def _own_methods(item: Any) -> Iterator[str]:
    """Yield the methods in a path's item. Schemathesis skips some, such as those beside a ``$ref``, without a word."""
    if isinstance(item, dict):
        yield from (key.upper() for key in item if key.upper() in _METHODS)
        yield from (key.upper() for key in item.get("additionalOperations") or ())


def reading_command(document: Path, result: Path) -> str:
    """Return the shell command that reads a document for ``load``. Raises MissingExtraError."""
    return _command(__name__, str(document), str(result))


def load(result: Path) -> Document:
    operations, token_headers, unread = json.loads(result.read_bytes())
    return Document([ApiOperation(*operation) for operation in operations], token_headers, unread)


def command(document: Path, url: str) -> str:
    """Return the shell command that sends requests to ``url``. Raises MissingExtraError."""
    return _command("schemathesis.cli", "run", str(document), f"--origin={url}", *_OPTIONS)


def _command(module: str, *arguments: str) -> str:
    with importing("openapi", "Generating requests from an OpenAPI document"):
        if not find_spec("schemathesis"):  # Importing it takes a second.
            raise ImportError("No module named 'schemathesis'", name="schemathesis")
    argv = interpreter.command("-m", module, *arguments)
    return f'cd "$SCRATCH" && {shlex.join(argv)}'  # Schemathesis writes files into its working directory.


if __name__ == "__main__":
    try:
        Path(sys.argv[2]).write_text(json.dumps(read(Path(sys.argv[1]))))
    except UsageError as refusal:
        sys.exit(str(refusal))
