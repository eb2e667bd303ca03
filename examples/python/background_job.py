"""A Flask application in which only one process runs a background job. If that process exits, another takes over.

Run ``gunicorn --workers=3 'background_job:create_app()'``. The import starts nothing, so tests do not join the real
election. With ``--preload``, start the thread in gunicorn's ``post_worker_init`` hook, because a fork ends threads.
"""

import os
from socket import gethostname
from threading import Thread

from flask import Flask

from twistedkv.client import BlockingClient

kv = BlockingClient()
app = Flask(__name__)
processes = kv.mirror_text("processes/")


@app.get("/")
def index() -> list[str]:
    return list(processes)


def in_background() -> None:
    def clean_up() -> None:
        while True:
            print("cleaning up", flush=True)
            leading.sleep(60)

    name = f"{gethostname()}-{os.getpid()}"
    with kv.register(f"processes/{name}", name, ttl_s=10), kv.leading("clean-up", name, ttl_s=10) as leading:
        leading.run(clean_up)


def create_app() -> Flask:
    Thread(target=in_background, daemon=True).start()
    return app
