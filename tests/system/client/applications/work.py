"""What a request or a task of a real application does."""

import os
import subprocess
from queue import Queue

import django
from django.conf import settings
from django.db import connections
from django_maintenance import kv, site

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    MIDDLEWARE=["django_maintenance.middleware"],
    ROOT_URLCONF="tests.system.client.applications.site",
    SECRET_KEY="for tests",
)
django.setup()
len(site)  # The client's thread then already runs when the server forks its workers.


def query():
    # Django's shared connection is not local to a greenlet if gevent patches the process after the import.
    with connections.create_connection("default").cursor() as cursor:
        cursor.execute("SELECT 1")
    return True


def count():
    """Increase a counter under a lock, and use the database, a child process and the client's callbacks meanwhile."""
    changes = Queue()
    with kv.lock("counting"), kv.register(f"workers/{os.getpid()}", check=query):
        with kv.mirror("counter", lambda change: changes.put(query())):
            query()
            subprocess.run(["true"], check=True, preexec_fn=os.getpid)  # With preexec_fn, Python forks.
            number = kv.get_json("counter", 0) + 1
            kv.put_json("counter", number)
            changes.get(timeout=60)
        return number
