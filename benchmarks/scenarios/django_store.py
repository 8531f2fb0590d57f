"""A Django application with a lost update and a half-done action. As a script, it creates its tables."""

import os

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import HttpRequest, JsonResponse
from django.urls import path

settings.configure(
    SECRET_KEY="benchmark",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    # libpq takes the address and the login from its variables.
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
)
application = get_wsgi_application()
User, Group = apps.get_model("auth.User"), apps.get_model("auth.Group")


class Stock(models.Model):  # type: ignore[misc]
    """The number of apples."""

    amount = models.IntegerField()

    class Meta:
        """The model belongs to no installed app."""

        app_label = "store"


def sell(request: HttpRequest) -> JsonResponse:
    """Take an apple. Two requests can read the same amount."""
    stock = Stock.objects.get()
    stock.amount -= 1
    stock.save()
    return JsonResponse({"sold": True})


def register(request: HttpRequest) -> JsonResponse:
    """Create a customer. A failure between the two writes leaves a user without a group."""
    user, is_new = User.objects.get_or_create(username="ann")
    if is_new:
        user.groups.add(Group.objects.get(name="customers"))
    return JsonResponse({"registered": is_new}, status=201 if is_new else 409)


urlpatterns = [path("sell", sell), path("register", register)]

if __name__ == "__main__":
    call_command("migrate")
    with connection.schema_editor() as editor:
        editor.create_model(Stock)
    Stock.objects.create(amount=10)
    Group.objects.create(name="customers")
