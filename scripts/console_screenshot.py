"""Makes docs/images/console.png: starts a cluster, runs a small shop on it, and photographs the console in Chromium.

Usage, from the repository's root: PYTHONPATH=. .venv/bin/python scripts/console_screenshot.py
"""

import itertools
import json
import math
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.browser import Page

TARGET = Path("docs/images/console.png")
BYTES_MAX = 150_000
SECONDS = 40
CITIES = ("Lisbon", "Osaka", "Toronto", "Nairobi", "Shenzhen", "Oslo", "Lima")


def shop(kafka: str, seconds: float) -> None:
    """Produce orders at a rate that rises and falls."""
    producer, ids, choose = Producer({"bootstrap.servers": kafka}), itertools.count(48_000), random.Random(1)
    start = time.monotonic()
    while (elapsed := time.monotonic() - start) < seconds:
        for id in itertools.islice(ids, round(40 + 16 * math.sin(elapsed / 4) + elapsed / 2)):
            total, city = choose.randrange(500, 30_000) / 100, choose.choice(CITIES)
            order = {"order": id, "total": total, "paid": choose.random() < 0.8, "city": city}
            producer.produce("orders", json.dumps(order), f"customer-{choose.randrange(1000)}")
        time.sleep(0.1)
    producer.flush()


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        quorate = [sys.executable, "-m", "quorate"]
        command = [*quorate, "up", "--data-dir", f"{folder}/data", "--with-parent", "--faults", "--console-port", "0"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as up:
            try:
                assert up.stdout is not None
                found: dict[str, str] = {}
                while not {"console", "kafka"} <= found.keys():
                    name, _, address = next(up.stdout).strip().partition(" ")
                    found[name] = address
                photograph(found["console"], found["kafka"], Path(folder, "profile"))
            finally:
                up.terminate()
    if (size := TARGET.stat().st_size) > BYTES_MAX:
        sys.exit(f"{TARGET} has {size} bytes, expected at most {BYTES_MAX}")


def photograph(console: str, kafka: str, profile: Path) -> None:
    admin = AdminClient({"bootstrap.servers": kafka})
    admin.create_topics([NewTopic("orders", 6, 3)])["orders"].result()
    with Page(f"{console}ui/kafka/topic?name=orders", profile) as page:
        page.resize(1280, 760)
        page.prefer("light")
        shop(kafka, SECONDS)
        page.run("document.querySelectorAll('.record')[2].open = true")
        TARGET.parent.mkdir(exist_ok=True)
        TARGET.write_bytes(page.screenshot())


if __name__ == "__main__":
    main()
