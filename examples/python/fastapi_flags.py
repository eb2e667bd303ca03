"""A FastAPI application that loads its feature flags at startup, and counts visits across all its processes.

Run ``uvicorn fastapi_flags:app``, and set a flag with ``tkv put flags/sale true``.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from twistedkv.client import Client

kv = Client()
flags = kv.mirror_json("flags/")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with flags:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def index() -> dict[str, object]:
    visits = await kv.update_json("visits", lambda count: count + 1, default=0)
    return {"visits": visits, "sale": flags.get("sale", False), "is_current": flags.is_current}
