import json

from django import forms
from django.conf import settings
from django.db import connection, transaction
from django.http import JsonResponse
from django.views.decorators.http import require_http_methods

from quorate import outbox
from shop.models import Order


class OrderForm(forms.Form):
    item = forms.CharField(max_length=100)
    price = forms.DecimalField(min_value=0, max_digits=10, decimal_places=2)


@require_http_methods(["PUT"])
def put_order(request, order_id):
    """Store an order. The client chooses the id, so it can safely repeat the request after any error."""
    try:
        form = OrderForm({**json.loads(request.body)})
    except TypeError, ValueError:
        return JsonResponse({"detail": "expected a JSON object"}, status=400)
    if not form.is_valid():
        return JsonResponse({"detail": form.errors}, status=422)
    fields = form.cleaned_data
    with transaction.atomic():
        # The primary key lets only one of two concurrent requests create the order.
        order, created = Order.objects.get_or_create(id=order_id, defaults=fields)
        if created:
            outbox.add(connection, "order", order_id, "placed", fields)
    if (order.item, order.price) != (fields["item"], fields["price"]):
        return JsonResponse({"detail": "another order has this id"}, status=409)
    return JsonResponse({"id": order_id}, status=201 if created else 200)


def health(request):
    """Report old events. Use this for alerts, not for a load balancer: orders work while Kafka is down."""
    problem = outbox.Backlog(settings.DATABASES["default"]).problem(max_age=30)
    return JsonResponse({"problem": problem}, status=503 if problem else 200)
