from django.db import models


class Order(models.Model):
    id = models.UUIDField(primary_key=True)
    item = models.CharField(max_length=100)
    price = models.DecimalField(max_digits=10, decimal_places=2)


class Shipment(models.Model):
    order_id = models.UUIDField()
    item = models.CharField(max_length=100)
