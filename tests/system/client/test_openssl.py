"""Twisted's HTTP client and Twisted's TLS options, with a real server."""

import json
from pathlib import Path
from typing import Any

from twisted.internet import ssl
from twisted.trial.unittest import TestCase
from twisted.web.client import HTTPConnectionPool, ResponseNeverReceived, readBody

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess
from twistedkv.client import Client, ConnectError, http_agent
from twistedkv.protocols.tls.contexts import CertificateError


class OpenSSLTests(ServerCase, TestCase):
    timeout = HANG_S

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        tls = self.server.tls
        assert tls is not None
        self.tls: TLSFiles = tls

    async def ask(self, **files: str) -> Any:
        """Ask for the server's version by HTTP."""
        response = await http_agent(**files).request(b"GET", f"{self.server.endpoint}/version".encode())
        return json.loads(await readBody(response))

    async def test_agent(self) -> None:
        """The agent shows the client's certificate, and verifies the server's."""
        ca_file, cert_file, key_file = map(str, (self.tls.ca, self.tls.client_cert, self.tls.client_key))
        answer = await self.ask(ca_file=ca_file, cert_file=cert_file, key_file=key_file)
        self.assertIn("etcdserver", answer)
        with self.assertRaises(ResponseNeverReceived):
            await self.ask(cert_file=cert_file, key_file=key_file)
        with self.assertRaises(ResponseNeverReceived):
            await self.ask(ca_file=ca_file)
        with self.assertRaises(CertificateError):
            await self.ask(ca_file="missing")

    async def test_pool(self) -> None:
        """A connection that was kept for later requests ends as soon as the pool is closed."""
        from twisted.internet import reactor  # noqa: TID251 - trial's

        pool = HTTPConnectionPool(reactor)
        ca_file, cert_file, key_file = map(str, (self.tls.ca, self.tls.client_cert, self.tls.client_key))
        agent = http_agent(ca_file=ca_file, cert_file=cert_file, key_file=key_file, pool=pool)
        await readBody(await agent.request(b"GET", f"{self.server.endpoint}/version".encode()))
        await pool.closeCachedConnections()

    def options(self, host: str, **changes: Any) -> tuple[Any, Any]:
        """The same certificates in both kinds of options."""
        pair = ssl.PrivateCertificate.loadPEM(Path(self.tls.client_cert).read_text() + self.tls.client_key.read_text())
        root = ssl.trustRootFromCertificates([ssl.Certificate.loadPEM(self.tls.ca.read_text())])
        return (
            ssl.optionsForClientTLS(host, root, pair),
            ssl.CertificateOptions(pair.privateKey.original, pair.original, trustRoot=root),
        )

    async def test_options(self) -> None:
        """A client uses them for calls of any size and for watches."""
        for options in self.options("127.0.0.1"):
            async with Client(self.server.endpoint, tls=options, timeout_s=HANG_S) as kv, kv.watch("k") as changes:
                await kv.put("k", "x" * 1_000_000)
                change = await anext(aiter(changes))
                self.assertEqual(len(change.value or b""), 1_000_000)

    async def assert_refused(self, options: Any, reason: str) -> None:
        async with Client(self.server.endpoint, tls=options, timeout_s=HANG_S) as kv:
            with self.assertRaises(ConnectError) as caught:
                await kv.get("k")
        self.assertIn(reason, str(caught.exception))

    async def test_refused(self) -> None:
        """The server's certificate and its name are always verified, and the errors say what is wrong."""
        await self.assert_refused(self.options("127.0.0.2")[0], "for another name")
        await self.assert_refused(ssl.CertificateOptions(), "certificate verify failed")
        root = ssl.Certificate.loadPEM(self.tls.ca.read_text())
        without = ssl.optionsForClientTLS("127.0.0.1", root)
        await self.assert_refused(without, "requires a client certificate (cert_file and key_file)")

    def test_arguments(self) -> None:
        """Files and options exclude each other."""
        self.assertRaises(ValueError, Client, "127.0.0.1", tls=self.options("127.0.0.1")[0], ca_file="ca.crt")
        self.assertRaises(TypeError, Client, "127.0.0.1", tls="ca.crt")
