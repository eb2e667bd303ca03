"""A Flask application whose settings change while it runs. Each gunicorn worker loads them on its first request.

Run ``flask --app flask_settings run``, and change the page with ``tkv put settings/motto "festina lente"``.
"""

from flask import Flask

from twistedkv.client import BlockingClient

kv = BlockingClient()
app = Flask(__name__)
settings = kv.mirror_text("settings/")


@app.get("/")
def index() -> str:
    return settings.get("motto", "no motto")
