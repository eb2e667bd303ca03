"""Helpers for tests with python-etcd 0.4.5: clients over mutual TLS, and calls in separate threads."""

import contextlib
from collections.abc import Callable
from threading import Thread
from typing import Any

import etcd
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.etcdctlv2 import wait_for_watchers
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from tests.support.servers.launchers.shared import v2_server

TIMEOUT_S = HANG_S


class Aside(Thread):
    """A call in a separate thread."""

    def __init__(self, call: Callable[[], Any]) -> None:
        super().__init__(daemon=True)
        self._call = call
        self._result: Any = None
        self._failure: BaseException | None = None
        self.start()

    def run(self) -> None:
        try:
            self._result = self._call()
        except BaseException as error:
            self._failure = error

    def result(self) -> Any:
        """Return its result, or raise its exception.

        Raises:
            TimeoutError: it does neither within ``TIMEOUT_S``.
        """
        self.join(TIMEOUT_S)
        if self.is_alive():
            raise TimeoutError(f"{self._call} does not come back")
        if self._failure is not None:
            raise self._failure
        return self._result


class PythonEtcdCase(SynchronousTestCase):
    """A test with a server, a client, and its own directory of keys."""

    def setUp(self) -> None:
        self.server = v2_server(TwistedkvProcess)
        self.client = self.new_client()
        self.root = "/" + self.id().rpartition(".")[2]
        self.addCleanup(self.clean)

    def clean(self) -> None:
        """Check that the test leaves no keys and no watches."""
        with contextlib.suppress(etcd.EtcdKeyNotFound):  # where a test has left nothing
            self.client.delete(self.root, recursive=True)
        wait_for_watchers(self.server, 0)

    def new_client(self, **options: Any) -> Any:
        """Create another client, with its own connections."""
        tls = self.server.tls
        assert tls is not None
        where = {"host": "127.0.0.1", "port": self.server.port, "read_timeout": TIMEOUT_S, **options}
        pair = (str(tls.client_cert), str(tls.client_key))
        client = etcd.Client(protocol="https", cert=pair, ca_cert=str(tls.ca), **where)

        def silence() -> None:
            # Whoever still waits in a thread then ends with an error that a lock does not take for one of etcd's.
            client.http.clear()
            client.http = None

        self.addCleanup(silence)
        return client
