"""The HTTP API as curl uses it, with both versions of HTTP, and with the options of a member that concern it."""

import os
from dataclasses import replace
from random import Random
from typing import Final

from tests.support.security.encryption import NEW, write_keys
from tests.support.security.revocation import revocation_list
from tests.support.servers.cases.console import PASSWORD, ConsoleCase
from tests.support.servers.cases.httpapi import ABSENT, HTTPCase, if_none_match, when_available, when_served
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.pb.auth_pb2 import Permission

VERSIONS: Final = ("--http1.1", "--http2")
LIMIT_BYTES: Final = 200_000
OVERHEAD_BYTES: Final = 100  # This is more than a short key and the header of a log entry need.


class CurlCase(ConsoleCase, HTTPCase):
    """Has a member with mutual TLS."""


class ProtocolTests(CurlCase):
    def test_all_requests(self) -> None:
        """Each request works with HTTP/2. The tests of clusters make them with HTTP/1.1."""
        self.start_server()
        curl = self.curl(self.server, "--http2")
        self.check_all_requests(curl, curl)
        self.assertEqual(curl.get("/kv/").version, "HTTP/2")

    def test_uploads(self) -> None:
        """However curl sends a value, it is stored unchanged or refused as too large."""
        self.start_server(f"--max-request-bytes={LIMIT_BYTES}")
        file, random = self.directory / "value", Random(1)
        ways = (
            ("-T", str(file), "-H", "Expect: 100-continue"),
            ("-T", str(file), "-H", "Expect:"),
            ("-T", "-"),  # without a length
        )
        for option in VERSIONS:
            curl = self.curl(self.server, option)
            for way in ways:
                value = random.randbytes(LIMIT_BYTES - OVERHEAD_BYTES)
                file.write_bytes(value)
                self.assertIn(curl.begin("/kv/a", *way, body=value).response().status, (200, 201))
                for size in (LIMIT_BYTES, LIMIT_BYTES + 1):  # the service refuses the first, and the port the second
                    file.write_bytes(bytes(size))
                    self.assertEqual(curl.begin("/kv/a", *way, body=bytes(size)).response().problem, (413, "too-large"))
                self.assertEqual(curl.get("/kv/a").body, value)

    def test_responses_without_body(self) -> None:
        """After a response to HEAD, a 304 or a 204, curl can use the connection for the next request."""
        self.start_server()
        for option in VERSIONS:
            curl = self.curl(self.server, option)
            for request, status in ((("--head",), 200), (if_none_match("*"), 304), (("-X", "DELETE"), 204)):
                self.put("a", "value")
                self.put("b", "value")
                first = ("--output", os.devnull, f"{self.server.endpoint}/kv/a")
                transfer = curl.begin("/kv/b", *request, *first, "--write-out", "%{stderr}connects=%{num_connects};")
                self.assertEqual((transfer.response().status, transfer.response().body), (status, b""))
                self.assertIn("connects=0;", transfer.log)

    def test_stop(self) -> None:
        """A member that stops answers the waiting polls."""
        self.start_server()
        polls = [self.poll(self.curl(self.server, option), "/kv/a", ABSENT) for option in VERSIONS]
        self.server.stop()
        self.assertEqual([each.response().problem for each in polls], [(503, "unavailable")] * 2)


class PortTests(CurlCase):
    def test_port_for_http(self) -> None:
        """With ``--listen-client-http-urls``, the API is on those addresses only, which may be Unix sockets."""
        address, socket = f"http://127.0.0.1:{free_ports(1)[0]}", self.directory / "socket"
        options = [f"--listen-client-http-urls={address},unix://{socket}"]
        server = TwistedkvProcess(self.directory / "member", None, options)
        self.addCleanup(server.kill9)
        server.spawn()
        curl = replace(self.curl(server), address=address)
        self.assertEqual(when_served(lambda: when_available(lambda: curl.put("/kv/a", b"1"))).status, 201)
        by_socket = replace(self.curl(server, "--unix-socket", str(socket)), address="http://localhost")
        self.assertEqual(by_socket.get("/kv/a").body, b"1")
        self.assertEqual(self.curl(server).get("/kv/a").problem, (404, ""))

    def test_disabled(self) -> None:
        """``--enable-http-api=false`` removes all paths."""
        self.start_server("--enable-http-api=false")
        curl = self.curl(self.server)
        responses = [curl.put("/kv/a"), curl.get("/kv/"), curl.transact({}), curl.get("/openapi.json")]
        self.assertEqual([each.problem for each in responses], [(404, "")] * 4)


class AccessTests(CurlCase):
    not_preset = (AUTHENTICATION,)

    def test_revoked_certificate(self) -> None:
        """Polls and streams end when their client's certificate is revoked."""
        revoked, update = self.directory / "revoked", self.directory / "update"
        revoked.write_bytes(revocation_list())
        self.start_server(f"--client-crl-file={revoked}")
        clients = [self.curl(self.server, option) for option in VERSIONS]
        transfers = [each.stream("/kv/a") for each in clients] + [self.poll(each, "/kv/a", ABSENT) for each in clients]
        self.assertFalse(any(each.is_over for each in transfers))
        update.write_bytes(revocation_list(self.server.tls.client_cert))
        update.replace(revoked)
        for each in transfers:
            self.assertRaises(ConnectionError, each.response)

    def test_users_and_audit_log(self) -> None:
        """A password and a JWT act as their user, whose changes and refusals are in the audit log without values."""
        log, key = self.directory / "audit", self.directory / "key"
        key.write_bytes(os.urandom(32))
        self.start_server(f"--audit-log={log}", f"--auth-token=jwt,sign-method=HS256,priv-key={key},ttl=1h")
        self.add_users(alice=[Permission(permType=Permission.READWRITE, key=b"own/", range_end=b"own0")])
        self.act_as("alice")
        before = len(self.audited(log))
        for login in (("-u", f"alice:{PASSWORD}"), ("--oauth2-bearer", self.kv.token)):
            curl = self.curl(self.server, *login)
            self.assertEqual(curl.put("/kv/own/a", b"confidential").status, 201)
            self.assertEqual(curl.get("/kv/").problem, (403, "permission-denied"))
            self.assertEqual(curl.delete("/kv/own/a").status, 204)
        entries = [(each["user"], each["method"], each["result"]) for each in self.audited(log)[before:]]
        calls = [("KV/Put", "OK"), ("KV/Range", "PERMISSION_DENIED"), ("KV/DeleteRange", "OK")]
        self.assertEqual(entries, [("alice", *each) for each in calls] * 2)
        self.assertNotIn("confidential", log.read_text())
        for login in (("-u", "alice:wrong"), ("--oauth2-bearer", self.kv.token[:-4])):
            self.assertEqual(self.curl(self.server, *login).get("/kv/own/a").problem, (401, "login-required"))


class StorageTests(CurlCase):
    def test_values_that_are_not_in_memory(self) -> None:
        """Keys, directories and streams have the values that an encrypted member must read from its database."""
        self.start_server(write_keys(self.directory / "keys", NEW), "--value-cache-bytes=64KiB")
        curl, values = self.curl(self.server), [str(number) * 100_000 for number in range(5)]
        for number, value in enumerate(values):
            self.put(f"big/{number}", value)
        self.server.restart()
        self.assertEqual(curl.get("/kv/big/0").body.decode(), values[0])
        self.assertEqual([each["value"] for each in curl.get("/kv/big/").json()["keys"]], values)
        stream = curl.stream("/kv/big/?rev=1")
        stream.wait_for_event("put", key="big/4")
        self.assertEqual([each.data["value"] for each in stream.events() if each.name == "put"], values)
