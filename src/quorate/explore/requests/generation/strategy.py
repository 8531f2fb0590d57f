"""Decides which generated request to send next, until each route has succeeded or nothing is left to try.

1. Each route is tried in several styles, and with each login.
2. A field that names a row gets one from a route that has inserted into that table. That route's fields are filled in
   the same way, so a cart item is created before an order, and a product before the cart item.
3. If a route changes the state of its subject, the routes that have failed are tried again after it. So an order is
   paid before it is shipped.
"""

import os
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence, Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.data import EntryKind, differing_fields
from quorate.explore.requests.changes import EntryChange, table_name
from quorate.explore.requests.generation import subjects
from quorate.explore.requests.generation.effects import top_level
from quorate.explore.requests.generation.openapi import ApiOperation
from quorate.explore.requests.generation.tables import plain
from quorate.explore.requests.generation.values import STYLES, Filler, Rows, Style, named_tables
from quorate.faults.protocols.http import SAFE_METHODS

_METHOD_ORDER: Final = ("POST", "PUT", "PATCH", "GET")
_FIRST_STYLES: Final = 2
"""The styles in which every route is tried before any gets the others."""
_DEPTH_MAX: Final = 3
_STATES_MAX: Final = 10
_BAD_BODY: Final = (400, 415, 422, 500)
_ERROR_BYTES: Final = 1000
_STATE: Final = re.compile(r"stat(us|e)$|stage$|phase$")
_UNSET: Final = ("null", "0", "false", "true")


class RequestResult(NamedTuple):
    """The result of one request."""

    response: WebExchange
    changes: Sequence[EntryChange]
    """The request's own work."""
    has_succeeded: bool
    is_refused: bool
    """Whether the application has refused the login."""
    tables: Set[str]
    """The tables that it has used, besides those that most requests use."""


Send = Callable[[ApiOperation, WebRequest, int, bool], Awaitable[RequestResult | None]]
"""Sends a request with the login that has an index. The flag says whether later requests depend on its changes.

It returns None if the route must not be sent again.
"""


@dataclass(eq=False)
class _Route:
    operation: ApiOperation
    homes: list[str]
    """The home that its names suggest, and another if its statements have not used that one."""
    recipe: _Recipe | None = None
    login: int = 0
    """The recipe and the login are those of its latest success."""
    is_open: dict[int, bool] = field(default_factory=dict)
    """For each login that has been tried, whether the route has ever accepted it."""
    consumed: list[str] = field(default_factory=list)
    """The tables whose rows it uses up although it does not name them, as a checkout empties the cart."""
    blamed: frozenset[str] = frozenset()
    """The optional fields that its latest error has named."""
    tried: set[object] = field(default_factory=set)
    is_final: bool = False


class _Recipe(NamedTuple):
    home: str
    style: Style
    earlier: tuple[_Route, ...] = ()
    """The routes that bring a new subject into the right state."""


class Strategy:
    """Sends the requests for some routes. ``probes`` has the path that each login is known to open."""

    def __init__(self, operations: Sequence[ApiOperation], filler: Filler, probes: Sequence[str], send: Send) -> None:
        self._filler, self._tables, self._send = filler, filler.tables, send
        layouts = self._tables.layouts
        self._routes = [_Route(each, [subjects.home_of(each, layouts, layouts)]) for each in operations]
        self._routes.sort(key=self._rank)
        self._opened = [[path] for path in probes] or [[""]]
        self._creators: dict[str, list[_Route]] = defaultdict(list)
        self._states: dict[str, dict[object, tuple[_Route, ...]]] = defaultdict(dict)
        """For each table, the routes that lead a new row to each state."""

    def _rank(self, route: _Route) -> tuple[int, int]:
        method = route.operation.method
        named, _ = named_tables(route.operation, route.homes[0], STYLES[0], self._tables)
        return _METHOD_ORDER.index(method) if method in _METHOD_ORDER else len(_METHOD_ORDER), len(named)

    async def run(self) -> None:
        # A GET that names a row in its query, or that has a verb after its id, may be a command such as a payment.
        reads = [route for route in self._routes if route.operation.method in SAFE_METHODS]
        pages = [route for route in reads if not self._may_be_command(route)]
        routes = [route for route in self._routes if route not in pages]
        await self._try_all(routes, STYLES[:_FIRST_STYLES], with_states=False)
        await self._try_all(routes, STYLES[:1])
        await self._try_all(routes, STYLES)
        await self._try_all(pages, STYLES)
        # A second request of each route gives the races different values. Its changes stay, as some routes need them.
        for route in [route for route in routes if route.recipe]:
            await self._repeat(route, 0, is_needed=route.operation.method != "DELETE")
        for route in routes:
            route.tried.clear()
        await self._try_all([route for route in routes if route not in reads], STYLES)

    def _may_be_command(self, route: _Route) -> bool:
        operation = route.operation
        links = subjects.body_links(operation.in_query, route.homes[0], self._tables.layouts)
        return any(field.is_required for field, _ in links) or "{id}/" in operation.path

    async def _try_all(self, routes: Sequence[_Route], styles: Sequence[Style], *, with_states: bool = True) -> None:
        """Try the routes that have not succeeded, and start again while a success may have opened new ways."""
        while True:
            waiting = [route for route in routes if not route.recipe]
            for route in waiting:
                is_read = route.operation.method in SAFE_METHODS
                await self._try_route(route, styles[:1] if is_read else styles, with_states=with_states and not is_read)
            if not any(route.recipe for route in waiting):
                return

    async def _try_route(self, route: _Route, styles: Sequence[Style], *, with_states: bool) -> None:
        for home in route.homes:  # The list may grow meanwhile.
            for style in styles:
                named, has_subject = named_tables(route.operation, home, style, self._tables)
                creators = tuple(bool(each) for each in self._suppliers(route, named))
                lacks_row = has_subject and self._tables.is_empty(home) and not creators[-1]
                is_refused = style not in STYLES[:_FIRST_STYLES] and not any(route.is_open.values())
                if style != styles[0] and (lacks_row or is_refused or not route.operation.fields):
                    break
                has_states = with_states and has_subject and style in STYLES[:_FIRST_STYLES]
                for earlier in [(), *reversed(self._states[home].values() if has_states else ())]:
                    if await self._try_recipe(route, _Recipe(home, style, earlier), creators):
                        return

    async def _try_recipe(self, route: _Route, recipe: _Recipe, creators: tuple[bool, ...]) -> bool:
        """Try a recipe unless that has been done with the same creators. Leave out the fields that an error names."""
        while (recipe, creators) not in route.tried:
            route.tried.add((recipe, creators))
            if await self._attempt(route, recipe, 0, is_needed=False):
                return True
            recipe = recipe._replace(style=recipe.style._replace(omitted=recipe.style.omitted | route.blamed))
        return False

    async def _repeat(self, route: _Route, depth: int, *, is_needed: bool = True) -> bool:
        """Send a route that has succeeded before. Its recipe chooses rows by chance, so it may need several tries."""
        assert route.recipe
        recipes = [route.recipe, route.recipe._replace(style=route.recipe.style._replace(rows=Rows.NEW)), route.recipe]
        for recipe in recipes:
            if await self._attempt(route, recipe, depth, is_needed=is_needed):
                return True
        return False

    async def _supply(self, suppliers: Sequence[_Route], depth: int) -> None:
        for supplier in suppliers[:2]:
            if await self._repeat(supplier, depth + 1):
                return

    def _suppliers(self, route: _Route, named: Sequence[str]) -> list[list[_Route]]:
        """Return the routes that can create a row of each table, and then the entry of a collection in the path."""
        suppliers = [[other for other in self._creators[table] if other is not route] for table in named]
        if not named and route.operation.in_path:
            collection = ApiOperation("POST", route.operation.path.rpartition("/{id}")[0])
            suppliers.append([each for each in self._routes if each.recipe and each.operation[:2] == collection[:2]])
        return suppliers

    async def _attempt(self, route: _Route, recipe: _Recipe, depth: int, *, is_needed: bool) -> bool:
        """Send a request, after those that prepare its rows. Return whether it has succeeded."""
        if route.is_final:
            return False
        named, has_subject = named_tables(route.operation, recipe.home, recipe.style, self._tables)
        for table, suppliers in zip([*named, ""], self._suppliers(route, named), strict=False):
            is_subject = has_subject and table == recipe.home
            needs_row = is_subject or not table or not self._tables.seed_of(table)
            is_new = recipe.style.rows is Rows.NEW and not (is_subject and len(named) == 1)
            if depth < _DEPTH_MAX and (is_new or (needs_row and not self._tables.has_unused_row(table))):
                await self._supply(suppliers, depth)
        for table in route.consumed if depth < _DEPTH_MAX else ():
            if table not in named and not self._tables.has_unused_row(table):
                await self._supply(self._creators[table], depth)
        for earlier in recipe.earlier:
            assert earlier.recipe
            await self._send_as(earlier, earlier.recipe, is_needed=True)
        return await self._send_as(route, recipe, is_needed=is_needed)

    def _logins_for(self, route: _Route) -> list[int]:
        """Return the logins to try. The first is the one that has opened the most similar path."""

        def similarity(login: int) -> int:
            return max(len(os.path.commonprefix([path, route.operation.path])) for path in self._opened[login])  # noqa: RUF071

        if route.recipe:
            return [route.login]
        logins = sorted(range(len(self._opened)), key=lambda login: -similarity(login))
        # Status 403 may also mean that a row belongs to another user, so at least one login remains.
        return [login for login in logins if route.is_open.get(login, True)] or logins

    async def _send_as(self, route: _Route, recipe: _Recipe, *, is_needed: bool) -> bool:
        for login in self._logins_for(route):
            if route.is_final:
                break
            request = self._filler.request(route.operation, recipe.home, recipe.style)
            result = await self._send(route.operation, request, login, is_needed)
            if result is None:
                route.is_final = True
                break
            route.is_open[login] = route.is_open.get(login, False) or not result.is_refused
            if result.has_succeeded:
                route.login = login
                self._learn_success(route, recipe, result.changes)
                return True
            if not result.is_refused:
                self._learn_failure(route, result)
                # The row may belong to another login, which is worth one more try.
                if route.operation.method in SAFE_METHODS or not result.tables or recipe.style.turn:
                    break
        return False

    def _learn_failure(self, route: _Route, result: RequestResult) -> None:
        operation, layouts = route.operation, self._tables.layouts
        used = result.tables & layouts.keys()
        if used and len(route.homes) == 1 and route.homes[0] not in used:
            route.homes += filter(None, [subjects.home_of(operation, layouts, used)])
        words = set(re.findall(r"\w+", result.response.body[:_ERROR_BYTES].decode(errors="replace")))
        words -= {name for name, value in top_level(result.response).items() if not isinstance(value, list)}
        route.blamed = frozenset(each.name for each in operation.inputs if each.name in words and not each.is_required)
        lacks_body = operation.method in ("POST", "PUT", "PATCH") and not operation.body and not route.recipe
        if lacks_body and route.homes[0] and result.response.status in _BAD_BODY:
            route.operation = subjects.with_guessed_body(operation, layouts[route.homes[0]])

    def _learn_success(self, route: _Route, recipe: _Recipe, changes: Sequence[EntryChange]) -> None:
        is_first, route.recipe = not route.recipe, recipe
        if not is_first:
            return
        self._opened[route.login].append(route.operation.path)
        _, has_subject = named_tables(route.operation, recipe.home, recipe.style, self._tables)
        given = {plain(each.name) for each in route.operation.fields}
        for old, new in changes:
            if old and not new and route.operation.method == "POST" and not has_subject:
                route.consumed = [*dict.fromkeys([*route.consumed, table_name(old.resource)])]
            if not new or new.kind is not EntryKind.ROW:
                continue
            table = table_name(new.resource)
            creators, states = self._creators[table], self._states[table]
            if not old and route not in creators and route.operation.method not in ("GET", "DELETE"):
                creators.append(route)
                creators.sort(key=lambda each: each.recipe is None or each.recipe.home != table)
            elif old and has_subject and table == recipe.home and len(states) < _STATES_MAX:
                state = frozenset(
                    (name, new.fields.get(name) if _STATE.search(plain(name)) else "")
                    for name in differing_fields(new, old)
                    if _STATE.search(plain(name))
                    or (
                        old.fields.get(name) in _UNSET
                        and plain(name) not in given
                        and not re.search("version|update", name)
                    )
                )
                if state:
                    states.setdefault(state, (*recipe.earlier, route))
