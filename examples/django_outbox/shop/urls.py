from django.urls import path

from shop import views

urlpatterns = [path("orders/<uuid:order_id>", views.put_order), path("health", views.health)]
