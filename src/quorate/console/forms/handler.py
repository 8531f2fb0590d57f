"""Shows and submits the forms.

Each display of a form has an input named ``once`` with a random value. A request that repeats an earlier one, as after
a double click or a browser's retry, gets the outcome of the earlier request and changes nothing.
"""

import asyncio
import hashlib
import os
from typing import Final
from urllib.parse import parse_qsl

from quorate.clients.kv.errors import DeadlineExceededError, OutcomeUnknownError
from quorate.clients.registry import errors as consul_errors
from quorate.cluster.inspection.errors import AccessDeniedError, UnreachableError
from quorate.common.time_units import SECOND
from quorate.console.forms import Form, Notice, editor, kafka
from quorate.console.language import _
from quorate.console.query import HEX, Query
from quorate.console.sources import Sources
from quorate.console.views import Context
from quorate.errors import QuorateError, RemoteProtocolError, UsageError

_FORMS: Final = kafka.FORMS | editor.FORMS
_FIELDS_MAX: Final = 20
_REMEMBERED: Final = 64
_TIMEOUT: Final = 25 * SECOND

Page = tuple[int, str, Context]
"""A status, a template's name, and its variables."""


class FormHandler:
    """The forms of one console, with the outcomes of the latest submissions."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._submissions: dict[bytes, asyncio.Task[str | tuple[int, Context]]] = {}

    async def respond(self, query: Query, body: bytes | None) -> Page | str:
        """Show a form, or submit it if there is a ``body``. Return a page, or the URL to redirect to.

        Raises QuorateError or TimeoutError if the form cannot be shown.
        """
        if self._sources.writers is None:
            raise AccessDeniedError(
                _("this console is read-only; `quorate ui --write` serves one that may change data")
            )
        form = _FORMS[query.path]
        context = form.describe(query)
        if body is None:
            async with asyncio.timeout(_TIMEOUT / SECOND):
                status, fields, found = 200, {}, await form.load(self._sources, query)
        else:
            fields = await asyncio.to_thread(_parse, body)
            key = hashlib.sha256(query.here().encode() + b"\n" + body).digest()
            if key not in self._submissions:
                if len(self._submissions) == _REMEMBERED:
                    del self._submissions[next(iter(self._submissions))]
                self._submissions[key] = asyncio.create_task(self._submit(form, query, Query("", fields.items())))
            if isinstance(outcome := await self._submissions[key], str):
                return outcome
            status, found = outcome
        fields |= found.get("fields", {}) | {"once": os.urandom(16).hex()}
        return status, form.template, context | found | {"form": Query("", fields.items()), "refreshes": False}

    async def _submit(self, form: Form, query: Query, fields: Query) -> str | tuple[int, Context]:
        try:
            async with asyncio.timeout(_TIMEOUT / SECOND):
                outcome = await form.submit(self._sources, query, fields)
        except (QuorateError, TimeoutError) as error:
            if not _may_have_written(error):
                return 422, {"notice": Notice(form.failure(), str(error))}
            reason = str(error) or _("no response within {seconds:g} s", seconds=_TIMEOUT / SECOND)
            text = _(
                "The change may have been made, so check that before you repeat it. The cause: {reason}", reason=reason
            )
            return 504, {"notice": Notice(_("The outcome is unknown"), text, "warn")}
        return outcome if isinstance(outcome, str) else (409, outcome)


def _parse(body: bytes) -> dict[str, str]:
    try:
        fields = dict(parse_qsl(body.decode(), keep_blank_values=True, errors="strict", max_num_fields=_FIELDS_MAX))
    except ValueError:
        fields = {}
    # Reject fields in hexadecimal. They can hold any bytes, and are allowed only in a URL.
    if not fields.get("once") or any(name.endswith(HEX) for name in fields):
        raise UsageError(_("the request's body is not one of the console's forms in UTF-8"))
    return fields


def _may_have_written(error: Exception) -> bool:
    if isinstance(error, DeadlineExceededError):
        return error.maybe_done
    if isinstance(error, consul_errors.RequestRejectedError):
        return error.status >= 500
    return isinstance(
        error,
        TimeoutError | UnreachableError | consul_errors.UnreachableError | OutcomeUnknownError | RemoteProtocolError,
    )
