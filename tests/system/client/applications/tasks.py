"""A Celery application, whose broker is the current directory."""

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

from tests.system.client.applications import work

app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": ".", "data_folder_out": ".", "polling_interval": 0.05}


@app.task(name="count")
def count():
    work.count()


@app.task(name="wait", soft_time_limit=1, time_limit=None)
def wait():
    try:
        with work.kv.lock("taken", ttl_s=600):
            pass
    except SoftTimeLimitExceeded:
        work.kv.put("interrupted", "yes")
