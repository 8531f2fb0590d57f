from django.conf import settings
from django.core.management.base import BaseCommand
from django.db import connection
from shop.models import Shipment

from quorate import outbox


def ship(connection, event):
    if event.type == "placed":
        Shipment.objects.create(order_id=event.key, item=event.json()["item"])


class Command(BaseCommand):
    help = "Ships each order once."

    def handle(self, *args, **options):
        outbox.Consumer(connection, settings.KAFKA, group="shipping", topics=["outbox.event.order"], handler=ship).run()
