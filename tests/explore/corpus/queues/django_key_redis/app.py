"""A payment endpoint behind django-idempotency-key, set up for several processes.

Bug: the middleware's lock covers only the look-up, so two requests with one key both charge.
Here, the payment is added to a list in Redis, which another team's service reads.
"""

import os

import psycopg
import redis
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

REDIS = os.environ["REDIS_URL"]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    MIDDLEWARE=["idempotency_key.middleware.IdempotencyKeyMiddleware"],
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS}},
    IDEMPOTENCY_KEY={
        "CONFLICT_STATUS_CODE": None,  # A replay keeps its status.
        "STORAGE": {"CLASS": "idempotency_key.storage.CacheKeyStorage"},
        "LOCK": {"CLASS": "idempotency_key.locks.redis.MultiProcessRedisLock", "LOCATION": REDIS},
    },
)


def charge(request):
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        (price,) = db.execute("SELECT price FROM items").fetchone()
    redis.from_url(REDIS).rpush("payments", price)
    return JsonResponse({"amount": price}, status=201)


urlpatterns = [path("charges", charge)]
application = get_wsgi_application()
