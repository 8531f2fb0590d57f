import json
from uuid import uuid4

from django.db import connection
from django.test import TestCase


def events():
    with connection.cursor() as cursor:
        cursor.execute("select aggregateid, type, payload from quorate_outbox order by sequence_number")
        return [(key, event_type, json.loads(payload)) for key, event_type, payload in cursor.fetchall()]


class OrderTests(TestCase):
    def test_a_repeated_order_has_one_event(self):
        order_id, order = str(uuid4()), {"item": "apples", "price": "1.50"}
        for body, status in ({}, 422), (order, 201), (order, 200), (order | {"item": "pears"}, 409):
            assert self.client.put(f"/orders/{order_id}", body, "application/json").status_code == status
        assert events() == [(order_id, "placed", order)]
