"""The server for other people's test suites."""

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path
from urllib.error import HTTPError

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.clients.users import PASSWORD, enable_users
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports
from twistedkv import testing
from twistedkv.client import Client
from twistedkv.config.options import OPTIONS
from twistedkv.pb.methods import LEASE_LEASES
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest

_WAITING = """
from twistedkv import testing
with testing.server(tls=False) as etcd:
    print(etcd.port, flush=True)
    input()
"""

_TESTS = """
def test_outage(etcd):
    etcd.put("greeting", "hello")
    etcd.kill()

def test_afterwards(etcd):
    etcd.put("greeting", "hello")
"""


def is_open(port: int) -> bool:
    """Whether a server is listening on this port."""
    with socket.socket() as attempt:
        return attempt.connect_ex(("127.0.0.1", port)) == 0


class ServerTests(SynchronousTestCase):
    def setUp(self) -> None:
        """Set a proxy for the internet in the environment. It must not be used for the server, with or without TLS."""
        proxy = socket.socket()
        self.addCleanup(proxy.close)
        proxy.bind(("127.0.0.1", 0))  # refuses connections
        address = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        self.patch(os, "environ", {**os.environ, "http_proxy": address, "https_proxy": address, "no_proxy": ""})

    def test_clear(self) -> None:
        """clear deletes all keys, leases, users and roles, and disables authentication. The server keeps running."""
        with testing.server(tls=False, bcrypt_cost=4) as etcd:
            self.assertEqual((etcd.url, etcd.ca_file), (f"http://{etcd.host}:{etcd.port}", ""))
            self.assertEqual(asyncio.run(self._use(etcd)), (2, 1))
            etcd.clear()
            self.assertEqual(asyncio.run(self._look(etcd)), (0, 0))
            for password in (PASSWORD, ""):
                asyncio.run(self._enable_users(etcd))  # as if there had never been any
                etcd.clear(password)
            etcd.put("a", "1")
        self.assertFalse(is_open(etcd.port))

    def test_clear_data_elsewhere(self) -> None:
        """If the data is in a directory of the user, clear needs the password to disable authentication."""
        with testing.server(tls=False, bcrypt_cost=4, data_dir=Path(self.mktemp()).absolute()) as etcd:
            asyncio.run(self._enable_users(etcd))
            self.assertRaises(HTTPError, etcd.clear)

    async def _enable_users(self, etcd: testing.Server) -> None:
        async with Client(etcd.url) as kv:
            await enable_users(kv)

    async def _use(self, etcd: testing.Server) -> tuple[int, int]:
        async with Client(etcd.url) as kv, kv.lease(60) as lease:
            await kv.put("a", "1")
            await kv.put("b", "1", lease)
            return await self._look(etcd)

    async def _look(self, etcd: testing.Server) -> tuple[int, int]:
        async with Client(etcd.url) as kv:
            leases = await kv.call(LEASE_LEASES, LeaseLeasesRequest())
            return len(await kv.get_prefix("")), len(leases.leases)

    def test_restarts(self) -> None:
        """After it was stopped or killed, the server starts with the same URL, certificates and data."""
        with testing.server() as etcd:
            url = etcd.url
            for key, end in (b"\xff\0", etcd.stop), ("ключ", etcd.kill):
                etcd.put(key, "value")
                end()
                self.assertFalse(is_open(etcd.port))
                etcd.start()
            self.assertEqual(asyncio.run(self._keys(etcd)), ["ключ".encode(), b"\xff\0"])
            self.assertEqual(etcd.url, url)
            etcd.stop()
            etcd.kill()  # does nothing, as at the end of the block

    async def _keys(self, etcd: testing.Server) -> list[bytes]:
        async with Client(etcd.url, ca_file=etcd.ca_file, cert_file=etcd.cert_file, key_file=etcd.key_file) as kv:
            return [pair.key for pair in await kv.get_prefix("")]

    def test_pause(self) -> None:
        """A paused server accepts connections, but answers only after it was resumed. start and stop resume it."""
        with testing.server(tls=False) as etcd:
            etcd.pause()
            with socket.create_connection((etcd.host, etcd.port)) as client:
                client.sendall(b"GET /version HTTP/1.1\r\nHost: etcd\r\n\r\n")
                client.settimeout(0.2)
                with self.assertRaises(TimeoutError):
                    client.recv(1)
                etcd.resume()
                client.settimeout(HANG_S)
                self.assertEqual(client.recv(8), b"HTTP/1.1")
            etcd.pause()
            etcd.start()
            etcd.clear()
            etcd.pause()
            etcd.stop()
            self.assertFalse(is_open(etcd.port))

    def test_next_test(self) -> None:
        """pytest's fixture starts a server that an earlier test has left stopped."""
        tests = Path(self.mktemp()).absolute()
        tests.mkdir()
        (tests / "test_mine.py").write_text(_TESTS)
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:hypothesispytest", f"--rootdir={tests}", str(tests)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
        self.assertIn("2 passed", done.stdout)

    def test_windows(self) -> None:
        """Without the signals that Windows lacks, only the tests that use the fixture fail, and they say why."""
        tests = Path(self.mktemp()).absolute()
        tests.mkdir()
        (tests / "test_mine.py").write_text("def test_other(): pass\ndef test_server(etcd): pass")
        program = "import pytest, signal; del signal.SIGCONT, signal.SIGSTOP; pytest.main()"
        command = [sys.executable, "-c", program, "-q", "-p", "no:hypothesispytest", f"--rootdir={tests}", str(tests)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
        self.assertIn("1 passed, 1 error", done.stdout)
        self.assertRegex(done.stdout, "ServerError: .*Windows")

    def test_options(self) -> None:
        """Options are passed to the server, and its error message is passed to the test."""
        with self.assertRaisesRegex(testing.ServerError, "snapshot-count"), testing.server(snapshot_count="many"):
            self.fail("a server with an invalid option has started")

    def test_every_option(self) -> None:
        """Every option with a default can be set by its documented name. Values may be paths and sets."""
        defaults = {option.flag: option.default for option in OPTIONS.values() if option.default}
        given = {flag.replace("-", "_"): text for flag, text in defaults.items() if not flag.startswith("listen-")}
        directory = Path(self.mktemp()).absolute()
        (port,) = free_ports(1)
        url = f"https://127.0.0.1:{port}"
        with testing.server(**given, data_dir=directory, listen_client_urls={url}) as etcd:
            self.assertEqual((etcd.url, etcd.ca_file), (url, str(directory / "pki" / "ca.crt")))
            etcd.clear()
            with self.assertRaisesRegex(testing.ServerError, "listen"), testing.server(listen_client_urls=url):
                self.fail("two servers have one port")

    def test_nothing_is_left(self) -> None:
        """The server stops even if the process that has started it is killed."""
        tests = subprocess.Popen(
            [sys.executable, "-c", _WAITING], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        with tests:
            self.addCleanup(tests.kill)
            assert tests.stdout is not None
            port = int(tests.stdout.readline())
            self.assertTrue(is_open(port))
            tests.kill()
        until("the server has ended", lambda: not is_open(port))
