#!/usr/bin/env bash
# django-concurrency: ConcurrentForm accepts a stale form for a row that is older than its version column.
#
# Adding a version field gives every existing row the version 0. The form takes 0 for "no version", and skips its check,
# but save() does compare it. So the user gets an exception instead of the form's error, and a view that repeats the
# request after RecordModifiedError never succeeds. No update is lost.
#
# Seen with django-concurrency 2.8.1 and Django 5.2.20. Workaround: set the versions to 1 in the migration.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile django-concurrency==2.8.1 Django==5.2.20

"$folder/venv/bin/python" - <<'PYTHON'
import django
from django.conf import settings

settings.configure(SECRET_KEY="x", DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()

from concurrency.exceptions import RecordModifiedError
from concurrency.fields import AutoIncVersionField
from concurrency.forms import ConcurrentForm
from django.db import connection, models
from django.forms import modelform_factory


class Page(models.Model):
    text = models.TextField()
    version = AutoIncVersionField()

    class Meta:
        app_label = "wiki"


connection.cursor().execute("create table wiki_page (id integer primary key, text text)")
connection.cursor().execute("insert into wiki_page values (1, 'old')")
with connection.schema_editor() as editor:
    editor.add_field(Page, Page._meta.get_field("version"))
Form = modelform_factory(Page, ConcurrentForm, fields=["text", "version"])

for page, expected in (Page.objects.create(text="new"), False), (Page.objects.get(pk=1), True):
    version, data = page.version, {"text": "stale", "version": str(Form(instance=page)["version"].value())}
    page.save()
    form = Form(data, instance=Page.objects.get(pk=page.pk))
    print(f"a stale form with version {version} is valid: {form.is_valid()}")
    assert form.is_valid() == expected
try:
    form.save()
except RecordModifiedError:
    print("saving the valid form raises RecordModifiedError")
else:
    raise SystemExit("the form was saved")
PYTHON
