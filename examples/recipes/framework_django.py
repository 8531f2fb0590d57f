"""The SQL recipes in Django. Each view has one bug, and with FIXED=1 the fix that its finding recommends."""

import os
import sys
import time

import django
from _shared import FIXED
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction
from django.http import HttpResponse
from django.urls import path

DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
settings.configure(DATABASES={"default": DATABASE}, ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="example")
django.setup()


class Base(models.Model):
    class Meta:
        abstract = True
        app_label = "shop"


class Post(Base):
    likes = models.IntegerField(default=0)


class Doctor(Base):
    on_call = models.BooleanField(default=True)


class Tag(Base):
    name = models.TextField(unique=FIXED)


class Account(Base):
    balance = models.IntegerField(default=100)


class Topic(Base):
    replies = models.IntegerField(default=0)


class Order(Base):
    pass


class Invoice(Base):
    pass


class Job(Base):
    is_done = models.BooleanField(default=False)


class Report(Base):
    pass


@transaction.atomic
def like(request):
    post = (Post.objects.select_for_update() if FIXED else Post.objects).get(pk=1)
    post.likes += 1
    post.save()
    return HttpResponse()


@transaction.atomic
def leave(request, doctor):
    on_call = Doctor.objects.filter(on_call=True).order_by("pk")
    if len(on_call.select_for_update() if FIXED else on_call) < 2:
        return HttpResponse(status=409)
    Doctor.objects.filter(pk=doctor).update(on_call=False)
    return HttpResponse()


def tag(request):
    Tag.objects.get_or_create(name="sale")
    return HttpResponse()


@transaction.atomic
def transfer(request, source, target):
    changes = [(source, -10), (target, 10)]
    for account, amount in sorted(changes) if FIXED else changes:
        Account.objects.filter(pk=account).update(balance=models.F("balance") + amount)
    return HttpResponse()


@transaction.atomic
def reply(request):
    topic = (Topic.objects.select_for_update() if FIXED else Topic.objects).filter(pk=1).first()
    if topic is None:
        return HttpResponse(status=404)
    topic.replies = models.F("replies") + 1
    topic.save(update_fields=["replies"])
    return HttpResponse()


def close(request):
    Topic.objects.all().delete()
    return HttpResponse()


def order(request):
    Order.objects.create()
    Invoice.objects.create()
    return HttpResponse()


def enqueue(request):
    Job.objects.create()
    return HttpResponse()


@transaction.atomic
def run_jobs():
    jobs = Job.objects.filter(is_done=False)
    for job in jobs.select_for_update(skip_locked=True) if FIXED else jobs:
        Report.objects.create()
        job.is_done = True
        job.save()


urlpatterns = [
    *(path(view.__name__, view) for view in (like, tag, reply, close, enqueue)),
    path("leave/<int:doctor>", leave),
    path("transfer/<int:source>/<int:target>", transfer),
    path("order", transaction.atomic(order) if FIXED else order),
]

if sys.argv[1] == "schema":
    with connection.schema_editor() as editor:
        for model in Base.__subclasses__():
            editor.create_model(model)
    for model in (Post, Topic, Doctor, Doctor, Account, Account):
        model.objects.create()
elif sys.argv[1] == "work":
    while True:
        run_jobs()
        time.sleep(0.1)
else:
    call_command("runserver", sys.argv[1], use_reloader=False, skip_checks=True)
