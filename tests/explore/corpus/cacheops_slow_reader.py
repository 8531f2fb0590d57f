"""Bug: a stale cache. django-cacheops stores a slow reader's old row after the writer has invalidated it.

Exposed by: pausing the reader's script that stores the value while the writer runs.
Fix: `keep_fresh=True`, which stores the value only if no invalidation came in between. (`lock=True` does not help.)
Needs: Django 5.2 and django-cacheops 7.2.
"""

from _django import setup
from _web import FIXED, serve

Item = setup("cacheops")
from cacheops import cached_as  # noqa: E402
from django.db import connection  # noqa: E402


@cached_as(Item.objects.filter(pk=1), lock=not FIXED, keep_fresh=FIXED)
def cached_price():
    return Item.objects.get(pk=1).price


def reprice(price):
    try:
        Item(pk=1, price=int(price)).save(force_update=True)
    finally:
        connection.close()
    return 200, {}


def price():
    try:
        return 200, {"price": cached_price()}
    finally:
        connection.close()


serve(reprice, price)
