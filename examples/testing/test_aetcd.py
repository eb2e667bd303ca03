"""Uses the test server without TLS, for aetcd, a client library for etcd.

Run ``pip install aetcd`` and ``pytest test_aetcd.py``. The options apply to the whole pytest session, so in a larger
project, ``etcd_options`` belongs in ``conftest.py``.
"""

import asyncio

import aetcd
import pytest

from twistedkv.testing import ServerProcess


@pytest.fixture(scope="session")
def etcd_options() -> dict[str, object]:
    return {"tls": False}


def test_greeting(etcd: ServerProcess) -> None:
    async def greet() -> object:
        async with aetcd.Client(host=etcd.host, port=etcd.port) as client:
            await client.put(b"greeting", b"hello")
            return (await client.get(b"greeting")).value

    assert asyncio.run(greet()) == b"hello"
