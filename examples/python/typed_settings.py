"""A Flask application with typed settings, which ignores invalid changes.

Run ``flask --app typed_settings run``, and try ``tkv put shop/page-size 50`` and ``tkv put shop/page-size fifty``.
"""

from dataclasses import dataclass

from flask import Flask

from twistedkv.client import BlockingClient


@dataclass(frozen=True)
class Settings:
    page_size: int = 20
    sale: bool = False

    def __post_init__(self) -> None:
        if self.page_size < 1:
            raise ValueError("page_size must be positive")


kv = BlockingClient()
app = Flask(__name__)
settings = kv.mirror_settings("shop/", Settings)


@app.get("/")
def index() -> str:
    current = settings.current  # one consistent object for the whole request
    return f"{current.page_size} products{' on sale' if current.sale else ''}"
