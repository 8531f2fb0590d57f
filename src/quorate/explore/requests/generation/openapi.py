"""Reads the routes of an OpenAPI document, with the help of Schemathesis.

A ``$ref`` may name any URL, so that happens in a program of its own, inside the search's isolation:
``python -m … DOCUMENT RESULT``.
"""

import json
import re
import shlex
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests.generation.fields import Field, field_of
from quorate.runtime.process import interpreter

_METHODS: Final = ("GET", "POST", "PUT", "PATCH", "DELETE")
_VERSION_KEY: Final = re.compile(r"""(^|[{,])\s*["']?(swagger|openapi)["']?\s*:\s*["']?[23]\.""", re.MULTILINE)
_PARAMETER: Final = re.compile(r"\{[^}]*\}")
_ABOUT_THE_USER: Final = re.compile(r"\b(me|self|current|whoami)\b|info$|profile$", re.IGNORECASE)
_LOGOUT: Final = re.compile(r"(log|sign)[-_]?out", re.IGNORECASE)
_TOKEN_HEADERS_MAX: Final = 4


class ApiOperation(NamedTuple):
    """A method and a path of the document. The path includes the base path, and has ``{id}`` for each parameter."""

    method: str
    path: str
    in_path: Sequence[Field] = ()
    in_query: Sequence[Field] = ()
    in_headers: Sequence[Field] = ()
    body: Field | None = None
    media_type: str = ""

    @property
    def inputs(self) -> list[Field]:
        """The fields of the query and the body."""
        body = self.body.parts if self.body and self.body.type == "object" else [self.body] if self.body else []
        return [*self.in_query, *body]

    @property
    def needs_input(self) -> bool:
        return any(field.is_required for field in self.fields)

    @property
    def fields(self) -> list[Field]:
        return [*self.in_path, *self.inputs]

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

    @property
    def usable(self) -> list[ApiOperation]:
        """The operations for which requests can be generated."""
        unread = {route for route, _ in self.unread}
        return [each for each in self.operations if str(each) not in unread]

    @property
    def plain_operations(self) -> list[ApiOperation]:
        """The GET routes without an id. Those that seem to show the user come first, and a logout is left out."""
        reads = [each for each in self.operations if each.method == "GET" and "{" not in each.path]
        reads.sort(key=lambda each: (each.needs_input, not _ABOUT_THE_USER.search(each.path), len(each.path)))
        return [each for each in reads if not _LOGOUT.search(each.path)]

    def plain_reads(self, app: str) -> list[WebRequest]:
        return [WebRequest(app, "GET", quote(each.path).encode(), (), b"") for each in self.plain_operations]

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
    routes: dict[tuple[str, str], Any] = {
        (method, name): None for name, item in items.items() for method in _own_methods(item)
    }
    reached, failures = set(), []
    for result in results:
        if isinstance(result, Ok):
            routes[result.ok().method.upper(), result.ok().path] = result.ok()
            reached.add(result.ok().path)
        else:
            failure = result.err()
            reached.add(failure.path or "")
            failures.append(((failure.method or "*").upper(), failure.path or "", " ".join(failure.message.split())))
    references = [name for name, item in items.items() if isinstance(item, dict) and "$ref" in item]
    failures += [("*", name, "its $ref leads to no operation") for name in references if name not in reached]

    def operation(method: str, name: str) -> ApiOperation:
        path = f"{base}/{_PARAMETER.sub('{id}', name).lstrip('/')}"
        names = [parameter[1:-1] for parameter in _PARAMETER.findall(name)]
        return _with_fields(ApiOperation(method, path), names, routes.get((method, name)))

    unread = [(str(operation(method, name)), reason) for method, name, reason in failures]
    found = [operation(method, name) for method, name in routes if method not in ("HEAD", "OPTIONS", "TRACE")]
    operations = {str(each): each for each in found}.values()
    if not operations:
        reasons = "".join(f". {route}: {reason}" for route, reason in unread)
        raise UsageError(f"expected an OpenAPI document with operations, found none{reasons}")
    schemes = root.get("securityDefinitions") or (root.get("components") or {}).get("securitySchemes") or {}
    headers = [scheme["name"] for scheme in schemes.values() if scheme.get("in") == "header" and "name" in scheme]
    # Some documents declare the token as an ordinary header of each route.
    declared = Counter(field.name for each in operations for field in each.in_headers)
    headers += [name for name, _ in declared.most_common(_TOKEN_HEADERS_MAX) if name not in headers]
    ordered = sorted(operations, key=lambda each: (each.path.count("{"), -len(each.path), str(each)))
    return Document(ordered, [name for name in headers if re.fullmatch(r"[\w-]+", name, re.ASCII)], unread)


def _with_fields(operation: ApiOperation, names: Sequence[str], parsed: Any) -> ApiOperation:
    """Add the fields of a Schemathesis operation, which is None if Schemathesis has skipped the route."""
    if parsed is None:
        return operation._replace(in_path=[Field(name, is_required=True) for name in names])

    def field(name: str, component: Any) -> Field:
        schema = component.raw_schema
        result = field_of(name, schema, schema, is_required=component.is_required)
        example = component.definition.get("example")
        return result if example is None else result._replace(examples=[example, *result.examples])

    in_path = {each.name: field(each.name, each) for each in parsed.path_parameters}
    bodies = sorted(parsed.body, key=lambda each: ("json" not in each.media_type, "form" not in each.media_type))
    body = field("", bodies[0]) if bodies else None
    if body and body.type == "array" and body.parts and body.parts[0].type != "object":
        body = body._replace(name="ids")
    return operation._replace(
        in_path=[in_path.get(name, Field(name, is_required=True)) for name in names],
        in_query=[field(each.name, each) for each in parsed.query],
        in_headers=[field(each.name, each) for each in parsed.headers],
        body=body,
        media_type=bodies[0].media_type if bodies else "",
    )


def _own_methods(item: Any) -> Iterator[str]:
    """Yield the methods in a path's item. Schemathesis skips some, such as those beside a ``$ref``, without a word."""
    if isinstance(item, dict):
        yield from (key.upper() for key in item if key.upper() in _METHODS)
        yield from (key.upper() for key in item.get("additionalOperations") or ())


def reading_command(document: Path, result: Path) -> str:
    """Return the shell command that reads a document for ``load``. Raises MissingExtraError."""
    with importing("openapi", "Generating requests from an OpenAPI document"):
        if not find_spec("schemathesis"):  # Importing it takes a second.
            raise ImportError("No module named 'schemathesis'", name="schemathesis")
    argv = interpreter.command("-m", __name__, str(document), str(result))
    return f'cd "$SCRATCH" && {shlex.join(argv)}'  # Hypothesis writes files into its working directory.


def load(result: Path) -> Document:
    def operation(method: str, path: str, *rest: Any) -> ApiOperation:
        *parameters, body, media_type = rest
        in_path, in_query, in_headers = ([*map(Field.from_json, fields)] for fields in parameters)
        return ApiOperation(method, path, in_path, in_query, in_headers, body and Field.from_json(body), media_type)

    operations, token_headers, unread = json.loads(result.read_bytes())
    return Document([operation(*each) for each in operations], token_headers, unread)


if __name__ == "__main__":
    try:
        Path(sys.argv[2]).write_text(json.dumps(read(Path(sys.argv[1])), default=str))
    except UsageError as refusal:
        sys.exit(str(refusal))
