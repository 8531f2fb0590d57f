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
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from quorate.errors import UsageError
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.footprints import stable_name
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


def read(path: Path, base: str) -> tuple[str, list[SavedExchange]]:
    """Return the URL of the application in a file, and the requests to it. Raises UsageError.

    If ``base`` is empty, the application is the host that has got the most writing requests.
    """
    try:
        entries = json.loads(path.read_text(encoding="utf-8-sig"))["log"]["entries"]
        entries = [entry for entry in entries if entry.get("_resourceType") not in _STATIC_TYPES]
        writes = [entry["request"]["url"] for entry in entries if entry["request"]["method"] not in SAFE_METHODS]
        origins = Counter("{0.scheme}://{0.netloc}".format(urlsplit(url)) for url in writes)
        base = base.rstrip("/") or max(origins, key=origins.__getitem__, default="")
        if not any(url.startswith(f"{base}/") for url in writes):
            raise UsageError(
                f"{path}: expected a POST, PUT, PATCH or DELETE to {base or 'the application'}, found none"
            )
        entries = [entry for entry in entries if entry["request"]["url"].startswith(f"{base}/")]
        return base, [_exchange(entry, base) for entry in sorted(entries, key=lambda entry: entry["startedDateTime"])]
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}, expected a HAR file") from None
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise UsageError(f"{path}: expected a HAR file, but its content is invalid: {error}") from None


def _exchange(entry: Mapping[str, Any], base: str) -> SavedExchange:
    request, response, form = entry["request"], entry["response"], entry["request"].get("postData") or {}
    body = form.get("text") or urlencode([(each["name"], each.get("value", "")) for each in form.get("params", ())])
    headers = [(each["name"], each["value"]) for each in request["headers"]]
    sent = "; ".join(value for name, value in headers if name.lower() == "cookie")
    kept = [(name.encode(), value.encode()) for name, value in headers if not _NOT_REPEATED.fullmatch(name)]
    text = response["content"].get("text") or ""
    if response["content"].get("encoding") == "base64":
        text = base64.b64decode(text).decode(errors="replace")
    return SavedExchange(
        WebRequest(
            "", request["method"], request["url"].removeprefix(base).partition("#")[0].encode(), kept, body.encode()
        ),
        dict(cookie.partition("=")[::2] for cookie in sent.split("; ") if cookie),
        SavedResponse(response["status"], [(each["name"], each["value"]) for each in response["headers"]], text),
    )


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
        pairs += [("id", *segments) for segments in zip(*locations, strict=False)]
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
    base, exchanges = read(path, base)
    origin = "{0.scheme}://{0.netloc}".format(urlsplit(base)).encode()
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
