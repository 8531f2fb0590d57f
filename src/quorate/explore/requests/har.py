"""A program that sends the requests in a HAR file to a web app: ``python -m … FILE BASE URL``.

The app has other data than when the file was saved, so its tokens and ids differ. Each response is therefore compared
with the saved one, and the values that differ are replaced in the later requests.
"""

import base64
import http.client
import json
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlsplit

from quorate.common import user_files
from quorate.errors import ConfigError, UsageError
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.footprints import stable_name
from quorate.explore.requests.forms import encoded_form
from quorate.explore.requests.references import ID_NAME, Slot, slots, substitute
from quorate.faults.protocols.http import SAFE_METHODS

_NOT_REPEATED: Final = re.compile(
    r":.*|host|cookie|content-length|transfer-encoding|accept-encoding|if-none-match|if-modified-since", re.I
)
_STATIC_TYPES: Final = ("script", "stylesheet", "image", "font", "media", "websocket", "eventsource")
_TOKEN: Final = re.compile(r"(?=[\w.+/-]*(?:\d|[A-Z]))[\w.+/-]{16,}={0,2}")
_CANDIDATES_MAX: Final = 32
_CONTEXT: Final = 24
"""The number of characters before a token that identify its place in a page."""


class SavedResponse(NamedTuple):
    """The parts of a response that may contain new tokens and ids."""

    status: int
    headers: Sequence[tuple[str, str]]
    text: str

    @property
    def cookies(self) -> dict[str, str]:
        lines = [line for name, value in self.headers if name.lower() == "set-cookie" for line in value.split("\n")]
        return dict(line.partition(";")[0].partition("=")[::2] for line in lines)

    @property
    def outcome(self) -> str:
        """The class of the status, and the page to which a redirect leads. A refused login often changes only that."""
        return f"{self.status // 100}xx {stable_name(urlsplit(self.header('location')).path)}".strip()

    def header(self, name: str) -> str:
        return next((value for found, value in self.headers if found.lower() == name), "")


class SavedExchange(NamedTuple):
    """An entry of the file."""

    request: WebRequest
    cookies: Mapping[str, str]
    response: SavedResponse


class SavedSession(NamedTuple):
    """The content of a file."""

    base: str
    """The URL of the application."""
    exchanges: Sequence[SavedExchange]
    other_writes: Sequence[str]
    """The hosts that have got writing requests outside ``base``, each with their number."""


def read(path: Path, base: str) -> SavedSession:
    """Return the requests to the application in a file. Raises UsageError.

    If ``base`` is empty, the application is the host that has got the most writing requests.
    """
    try:
        entries = user_files.read_json(path)["log"]["entries"]
        writes = [entry["request"]["url"] for entry in entries if entry["request"]["method"] not in SAFE_METHODS]
        origins = Counter(map(_origin, writes))
        base = base.rstrip("/") or max(origins, key=origins.__getitem__, default="")
        if not any(_target(url, base) for url in writes):
            raise UsageError(
                f"{path}: expected a POST, PUT, PATCH or DELETE to {base or 'the application'}, found none"
            )
        entries = [entry for entry in entries if _target(entry["request"]["url"], base) and not _is_static(entry)]
        entries.sort(key=lambda entry: datetime.fromisoformat(entry["startedDateTime"]).timestamp())
        others = Counter(urlsplit(url).netloc.rpartition("@")[2] for url in writes if not _target(url, base))
        skipped = [f"{count} to {host}" for host, count in others.items()]
        return SavedSession(base, [_exchange(entry, base) for entry in entries], skipped)
    except ConfigError as error:
        raise UsageError(f"{error}; expected a HAR file") from None
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise UsageError(f"{path}: expected a HAR file, but its content is invalid: {error}") from None


def _origin(url: str) -> str:
    return "{0.scheme}://{0.netloc}".format(urlsplit(url))


def _target(url: str, base: str) -> str:
    """Return the path and the query of a URL below ``base``, or an empty string for any other URL."""
    rest = url.removeprefix(base).partition("#")[0]
    return f"/{rest.removeprefix('/')}" if url.startswith(base) and rest[:1] in ("", "/", "?") else ""


def _is_static(entry: Mapping[str, Any]) -> bool:
    return entry.get("_resourceType") in _STATIC_TYPES and entry["request"]["method"] in SAFE_METHODS


def _exchange(entry: Mapping[str, Any], base: str) -> SavedExchange:
    request, response = entry["request"], entry["response"]
    headers = _pairs(request["headers"])
    sent = "; ".join(value for name, value in headers if name.lower() == "cookie")
    cookies = dict(cookie.partition("=")[::2] for cookie in sent.split("; ") if cookie)
    form = request.get("postData") or {}
    content_type = next((value for name, value in headers if name.lower() == "content-type"), form.get("mimeType"))
    content_type, body = _body(form, content_type or "")
    headers = [header for header in headers if header[0].lower() != "content-type"]
    headers += [("Content-Type", content_type)] if content_type else []
    kept = [(name.encode(), value.encode()) for name, value in headers if not _NOT_REPEATED.fullmatch(name)]
    text = _content(response.get("content") or {}).decode(errors="replace")
    return SavedExchange(
        WebRequest("", request["method"], _target(request["url"], base).encode(), kept, body),
        cookies or dict(_pairs(request.get("cookies"))),
        SavedResponse(response["status"], _pairs(response["headers"]), text),
    )


def _pairs(items: Sequence[Mapping[str, str]] | None) -> list[tuple[str, str]]:
    return [(item["name"], item.get("value", "")) for item in items or ()]


def _content(part: Mapping[str, Any]) -> bytes:
    text: str = part.get("text") or ""
    return base64.b64decode(text) if part.get("encoding") == "base64" else text.encode(errors="replace")


def _body(form: Mapping[str, Any], content_type: str) -> tuple[str, bytes]:
    """Return the type and the body of a request. A file has either its text or its fields (HAR 1.2, "postData")."""
    if form.get("text") or not form.get("params"):
        return content_type, _content(form)
    return encoded_form(content_type, form["params"])


class Replacements:
    """The values that the application has generated anew, by their saved values."""

    def __init__(self) -> None:
        self._tokens: dict[str, str] = {}
        self._ids: dict[str, list[tuple[str, str]]] = defaultdict(list)
        """For each short id, its new values, each with the route and the field that it came from."""

    def learn(self, request: WebRequest, saved: SavedResponse, new: SavedResponse) -> None:
        route = request.target.decode().partition("?")[0]
        pairs = [(name, value, new.cookies.get(name, value)) for name, value in saved.cookies.items()]
        locations = [urlsplit(each.header("location")).path.split("/") for each in (saved, new)]
        pairs += [("id", old, present) for old, present in zip(*locations, strict=False)]
        try:
            pairs += _matching_fields(json.loads(saved.text), json.loads(new.text))
        except ValueError:
            new_tokens = _tokens_by_place(new.text)
            pairs += [
                ("", token, new_tokens.get(place, token)) for place, token in _tokens_by_place(saved.text).items()
            ]
        for name, old, value in pairs:
            if _TOKEN.search(old) and old != value:
                self._tokens[old] = value
            elif ID_NAME.search(name):
                self._ids[old].append((f"{route} {name}".lower(), value))

    def applied(self, request: WebRequest) -> WebRequest:
        request = substitute(request, {slot: self._id_for(slot) for slot in slots(request) if slot.value in self._ids})
        headers = [(name, self._with_tokens(value)) for name, value in request.headers]
        return request._replace(
            target=self._with_tokens(request.target), headers=headers, body=self._with_tokens(request.body)
        )

    def _id_for(self, slot: Slot) -> str:
        """Return the new id. Several tables may have had the same id, so prefer one whose source names the slot."""
        if slot.section != "path" and not ID_NAME.search(slot.label):
            return slot.value
        noun = ID_NAME.sub("", slot.label).lower().rstrip("s")
        candidates = self._ids[slot.value]
        return ([value for source, value in candidates if noun in source] or [candidates[-1][1]])[-1]

    def _with_tokens(self, data: bytes) -> bytes:
        for old, new in self._tokens.items():
            data = data.replace(old.encode(), new.encode()).replace(quote(old, "").encode(), quote(new, "").encode())
        return data


def _matching_fields(saved: object, new: object, name: str = "") -> Iterator[tuple[str, str, str]]:
    """Yield the name and both values of each field. An item of a list is matched with the most similar one."""
    if isinstance(saved, dict) and isinstance(new, dict):
        for key in saved.keys() & new.keys():
            yield from _matching_fields(saved[key], new[key], key)
    elif isinstance(saved, list) and isinstance(new, list):
        for item, best in _most_similar(saved, new):
            yield from _matching_fields(item, best, name)
    elif isinstance(saved, str | int) and isinstance(new, str | int):
        yield name, str(saved), str(new)


def _most_similar(saved: Sequence[object], new: Sequence[object]) -> Iterator[tuple[object, object]]:
    """Pair each saved item with the first of the new ones that share the most texts with it, if any shares one."""
    texts = [_texts(item) for item in new]
    holders = defaultdict(list)
    for index, own in enumerate(texts):
        for text in own:
            holders[text].append(index)
    for item in saved:
        own = _texts(item)
        # A text that many items share says little, so only the first of these are candidates.
        candidates = sorted({index for text in own for index in holders[text][:_CANDIDATES_MAX]})
        if candidates:
            yield item, new[max(candidates, key=lambda index: len(own & texts[index]))]


def _texts(item: object) -> set[tuple[str, str]]:
    fields = item.items() if isinstance(item, dict) else ()
    return {(name, value) for name, value in fields if isinstance(value, str) and len(value) > 1}


def _tokens_by_place(page: str) -> dict[str, str]:
    return {page[max(0, found.start() - _CONTEXT) : found.start()]: found[0] for found in _TOKEN.finditer(page)}


def _send(request: WebRequest, url: str) -> SavedResponse:
    with closing(http.client.HTTPConnection(urlsplit(url).netloc)) as connection:
        target = quote(request.target, safe="/:@!$&'*+,;=()~?%[]{}|")
        headers = {name.decode(): value for name, value in request.headers}
        connection.request(request.method, target, request.body or None, headers)
        with suppress(http.client.HTTPException, ConnectionError):
            response = connection.getresponse()
            is_stream = response.getheader("content-type", "").startswith("text/event-stream")
            text = "" if is_stream else response.read().decode(errors="replace")
            return SavedResponse(response.status, response.getheaders(), text)
    return SavedResponse(502, (), "")


def main(path: Path, base: str, url: str) -> int:
    """Send the requests, and print the writing ones that no longer succeed. Return the exit status."""
    base, exchanges, _ = read(path, base)
    origin = _origin(base).encode()
    replacements, cookies, status = Replacements(), dict[str, str](), 0
    for saved in exchanges:
        headers = [(name, value.replace(origin, url.encode())) for name, value in saved.request.headers]
        # A script may have stored a token in a cookie, so the saved cookies are sent too.
        request = replacements.applied(saved.request._replace(headers=[*headers, *_cookie_header(saved.cookies)]))
        sent = dict(each.partition("=")[::2] for each in request.header(b"cookie").decode().split("; ") if each)
        others = [header for header in request.headers if header[0] != b"Cookie"]
        response = _send(request._replace(headers=[*others, *_cookie_header(sent | cookies)]), url)
        cookies |= response.cookies
        replacements.learn(request, saved.response, response)
        has_succeeded_before = request.method not in SAFE_METHODS and 0 < saved.response.status < 400
        if has_succeeded_before and response.outcome != saved.response.outcome:
            route = request.target.decode().partition("?")[0]
            sys.stdout.write(f"{request.method} {route} got {response.outcome}, expected {saved.response.outcome}\n")
            status = 1
    return status


def _cookie_header(cookies: Mapping[str, str]) -> list[tuple[bytes, bytes]]:
    return [(b"Cookie", "; ".join(map("=".join, cookies.items())).encode())] if cookies else []


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), *sys.argv[2:]))
