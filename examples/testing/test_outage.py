"""Tests that a watch survives a crash of the server.

Run ``pytest test_outage.py``.
"""

import asyncio

from twistedkv.client import Client
from twistedkv.testing import ServerProcess


async def next_job(kv: Client) -> bytes | None:
    async for change in kv.watch(prefix="jobs/"):
        return change.key
    return None


def test_waits_through_an_outage(etcd: ServerProcess) -> None:
    async def wait() -> bytes | None:
        async with etcd.async_client() as kv:
            job = asyncio.create_task(next_job(kv))
            await kv.put("ready", "yes")
            etcd.kill()
            etcd.start()
            await asyncio.to_thread(etcd.put, "jobs/1", "paint the fence")
            return await job

    assert asyncio.run(wait()) == b"jobs/1"
