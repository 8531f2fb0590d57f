"""A page that refuses an edit of an old version. Run: python with_django.py runserver

Django's ``condition`` decorator is not enough: another request can write between its check and the view.
"""

import json

import django
from django.conf import settings
from django.core.management import execute_from_command_line
from django.db import connection, models
from django.http import HttpResponse, JsonResponse
from django.urls import path
from django.views import View

from quorate import optimistic

settings.configure(
    ALLOWED_HOSTS=["localhost", "127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "pages.db"}},
    ROOT_URLCONF=__name__,
)
django.setup()

from concurrency.fields import AutoIncVersionField  # noqa: E402  # It reads the settings.


class Page(models.Model):
    text = models.TextField()
    version = AutoIncVersionField()

    class Meta:
        app_label = "wiki"


def respond(page):
    return JsonResponse({"text": page.text}, headers={"ETag": f'"{page.version}"'})


class PageView(View):
    def dispatch(self, request, number):
        try:
            return super().dispatch(request, number)
        except Page.DoesNotExist:
            return HttpResponse(status=404)
        except optimistic.VersionRequiredError:
            return HttpResponse("Send the page's ETag in If-Match.", status=428)
        except optimistic.VersionMismatchError:
            return HttpResponse(status=412)

    def get(self, _request, number):
        return respond(Page.objects.get(pk=number))

    @optimistic.retry
    def put(self, request, number):
        with optimistic.transaction(connection):
            page = Page.objects.get(pk=number)
            optimistic.check_version(page, request.headers.get("If-Match"))
            page.text = json.loads(request.body)["text"]
            page.save(update_fields=["text", "version"])
        return respond(page)


urlpatterns = [path("pages/<int:number>", PageView.as_view())]

if __name__ == "__main__":
    if Page._meta.db_table not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(Page)
        Page.objects.create(text="Welcome")
    execute_from_command_line()
