"""Fixtures for pytest, which finds them if twistedkv is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from twistedkv.testing import ServerProcess, server


@pytest.fixture(scope="session")
def etcd_options() -> dict[str, Any]:
    """Options of :func:`twistedkv.testing.server`. Override this fixture in your conftest.py to set options."""
    return {}


@pytest.fixture(scope="session")
def etcd_server(etcd_options: dict[str, Any]) -> Iterator[ServerProcess]:
    """The server, which all tests of this process share."""
    with server(**etcd_options) as running:
        yield running


@pytest.fixture
def etcd(etcd_server: ServerProcess) -> Iterator[ServerProcess]:
    """The server, without any keys. It runs, even if the last test has stopped it."""
    etcd_server.start()
    etcd_server.clear()
    yield etcd_server
    etcd_server.close_clients()
