"""A Celery application with a periodic task, whose scheduler runs on one of several machines.

Set ``CELERY_BROKER_URL``. On every machine, run ``celery -A celery_beat worker``, and let a service manager run and
restart ``tkv lock beat -- celery -A celery_beat beat``.
"""

from celery import Celery
from celery.schedules import crontab

app = Celery("shop")
app.conf.beat_schedule = {"report": {"task": "report", "schedule": crontab(minute=0)}}
# Keep the times of the last runs in memory. With its own old schedule file, a machine would repeat tasks on takeover.
app.conf.beat_scheduler = "celery.beat:Scheduler"


@app.task(name="report")
def report() -> None:
    print("reporting", flush=True)
