"""The forms that change data. Each is a page of its own, which is never refreshed.

``handler``
    shows a form, applies each submission only once, and shows the form again with the user's input after a failure;
``fields``
    converts between what a browser can edit and stored bytes;
``kafka``
    has the forms for records, topics and offsets;
``editor``
    creates, edits and deletes keys and znodes, with the version check.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from quorate.console.query import Query
from quorate.console.sources import Sources
from quorate.console.views import Context


class Form(NamedTuple):
    """A form. Its URL names the object to change, and its body has the user's input.

    Attributes:
        template: The template's name. It must need nothing from a service, which may have failed.
        failure: Returns the heading for a submission that was rejected.
        describe: Returns the template's variables that follow from the URL.
        submit: Takes the URL and the body. Returns the URL of the next page, or the variables that show a conflict.
        load: Returns further variables for the first display.

    The variable ``fields`` sets the values of inputs by name.
    """

    template: str
    failure: Callable[[], str]
    describe: Callable[[Query], Context]
    submit: Callable[[Sources, Query, Query], Awaitable[str | Context]]
    load: Callable[[Sources, Query], Awaitable[Context]]


class Notice(NamedTuple):
    """The message above a form."""

    heading: str
    text: str
    tone: str = "bad"
