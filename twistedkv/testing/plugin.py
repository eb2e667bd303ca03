"""Fixtures for pytest, which finds them if twistedkv is installed."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, Final

import pytest

from twistedkv.testing import ServerProcess, server


class DefaultServerSwitch:
    """Makes the session's server the default during the tests that use it, including all their fixtures."""

    def __init__(self) -> None:
        self.server: ServerProcess | None = None
        self.is_on = False
        self._stack = ExitStack()

    def use(self, running: ServerProcess) -> None:
        self.turn_off()
        self.server = running
        self.turn_on()

    def turn_on(self) -> None:
        if self.server is not None and not self.is_on:
            self._stack.enter_context(self.server.as_default())
            self.is_on = True

    def turn_off(self) -> None:
        self.is_on = False
        self._stack.close()


_switch: Final = DefaultServerSwitch()


def _uses_server(item: pytest.Item | None) -> bool:
    return "etcd_server" in getattr(item, "fixturenames", ())


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Iterator[None]:
    if _uses_server(item):
        # pytest sets fixtures up in this order. Another session fixture must not run before the server exists.
        item.fixturenames.sort(key=lambda name: name != "etcd_server")  # type: ignore[attr-defined]
        _switch.turn_on()
    yield
    if not _uses_server(nextitem):  # Otherwise the application's threads could reach its cluster between two tests.
        _switch.turn_off()


@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if _switch.is_on:  # A module's fixture may clean up after a test that does not use the server.
        request.addfinalizer(_switch.turn_on)


def pytest_unconfigure() -> None:
    _switch.turn_off()  # The run may have been interrupted.
    _switch.server = None


@pytest.fixture(scope="session")
def etcd_options() -> dict[str, Any]:
    """Options of :func:`twistedkv.testing.server`. Override this fixture in your conftest.py to set options."""
    return {}


@pytest.fixture(scope="session")
def etcd_server(etcd_options: dict[str, Any]) -> Iterator[ServerProcess]:
    """The server, which all tests of this process share. In a test that uses it, so do clients without URLs."""
    with server(**etcd_options) as running:
        _switch.use(running)
        yield running


@pytest.fixture
def etcd(etcd_server: ServerProcess) -> Iterator[ServerProcess]:
    """The server, without any keys. It runs, even if the last test has stopped it."""
    etcd_server.start()
    etcd_server.clear()
    with etcd_server.as_default():  # Make it the default again, so that mirrors forget the keys of the previous test.
        yield etcd_server
    etcd_server.close_clients()
