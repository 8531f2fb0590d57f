import signal
import time
from contextlib import suppress

from django.conf import settings
from django.core.management.base import BaseCommand

from quorate import outbox


class Command(BaseCommand):
    help = "Publishes the outbox's events to Kafka, until SIGTERM or Ctrl-C."

    def handle(self, *args, **options):
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with suppress(KeyboardInterrupt), outbox.Relay(settings.DATABASES["default"], settings.KAFKA):
            while True:
                time.sleep(1)
