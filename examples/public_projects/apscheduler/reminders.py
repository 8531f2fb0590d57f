"""A web app that sends each reminder after ten minutes. Every process runs APScheduler on one shared job store."""

import os
from datetime import UTC, datetime, timedelta

import psycopg
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from flask import Flask

DATABASE_URL = os.environ["DATABASE_URL"]

app = Flask(__name__)
store = SQLAlchemyJobStore(DATABASE_URL.replace("postgresql:", "postgresql+psycopg:", 1))
scheduler = BackgroundScheduler(jobstores={"default": store})
scheduler.start()


def send_reminder(customer: str) -> None:
    with psycopg.connect(DATABASE_URL) as db:
        db.execute("insert into sent_reminders values (%s)", [customer])


@app.post("/reminders/<customer>")
def schedule_reminder(customer: str) -> tuple[str, int]:
    scheduler.add_job(send_reminder, "date", run_date=datetime.now(UTC) + timedelta(minutes=10), args=[customer])
    return "", 202
