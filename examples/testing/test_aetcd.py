"""Uses the test server without TLS, for aetcd, a client library for etcd.

Run ``pip install aetcd`` and ``pytest test_aetcd.py``. This file has a server of its own, because the other examples
need TLS. If none of your tests does, return ``{"tls": False}`` from ``etcd_options`` in ``conftest.py`` instead.
"""

import asyncio
from collections.abc import Iterator

import aetcd
import pytest

from twistedkv.testing import ServerProcess, server


@pytest.fixture
def etcd() -> Iterator[ServerProcess]:
    with server(tls=False) as running:
        yield running


def test_greeting(etcd: ServerProcess) -> None:
    async def greet() -> object:
        async with aetcd.Client(host=etcd.host, port=etcd.port) as client:
            await client.put(b"greeting", b"hello")
            return (await client.get(b"greeting")).value

    assert asyncio.run(greet()) == b"hello"
