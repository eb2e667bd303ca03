"""Who may use the console that a member serves with --enable-ui."""

import json
import ssl
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path

from tests.support.clients.v2 import V2Request
from tests.support.clients.v2pages import ask
from tests.support.security.encryption import OLD, write_keys
from tests.support.security.pki import issue_user_certificate
from tests.support.servers.cases.console import PASSWORD, MemberConsoleCase
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.console.loginlimit import MAX_FAILURES
from twistedkv.pb.rpc_pb2 import PutRequest, StatusRequest


class CertificateTests(MemberConsoleCase):
    not_preset = (AUTHENTICATION,)

    def request(
        self, path: str, body: str = "{}", certificate: Path | None = None, cookie: str = "", address: str = ""
    ) -> HTTPResponse:
        """Send a request, by default without a client certificate."""
        assert self.server.tls is not None
        context = ssl.create_default_context(cafile=str(self.server.tls.ca))
        if certificate is not None:
            context.load_cert_chain(certificate, certificate.with_suffix(".key"))
        connection = HTTPSConnection(address or self.server.address, context=context)
        self.addCleanup(connection.close)
        connection.request("POST", path, body, {"X-TwistedKV-Console": "1", "Cookie": cookie})
        response = connection.getresponse()
        self.body = response.read()
        return response

    def log_in(self, body: str, certificate: Path | None = None) -> str:
        """Sign in, and return the cookie."""
        response = self.request("/ui/login", body, certificate)
        self.assertEqual(response.status, 200, self.body)
        cookie, _, limits = (response.getheader("Set-Cookie") or "").partition("; ")
        self.assertEqual(limits, "Path=/ui/; HttpOnly; SameSite=Strict; Secure")
        return cookie

    def test_only_the_console(self) -> None:
        """A client without a certificate gets nothing but the login."""
        self.enable_authentication()
        for path in ("/v3/kv/range", "/v3/auth/authenticate", "/health", "/metrics", "/v2/keys"):
            self.assertEqual(self.request(path).status, 404, path)
        for path in ("/metrics", "/ui/"):
            self.assertEqual(self.request(path, address=self.metrics_address).status, 404, path)
        self.assertEqual(
            self.request("/metrics", certificate=self.server.tls.client_cert, address=self.metrics_address).status, 200
        )
        for path in ("/ui/v3/kv/range", "/ui/../v3/kv/range", "/ui/level"):
            self.assertEqual(self.request(path).status, 401, path)
        refused = self.run_command(
            *["get", "config/web", "--user", f"root:{PASSWORD}"], status=1, ETCDCTL_CERT="", ETCDCTL_KEY=""
        )
        self.assertIn("a client certificate is required", refused.stderr)
        certified = self.kv.call(PutRequest(key=b"k"))
        self.assertIn("permission denied", certified.text)

    def test_few_rights(self) -> None:
        """A user can neither guess the password of another one, nor use the v2 API."""
        self.enable_authentication()
        cookie = self.log_in(json.dumps({"user": "alice", "password": PASSWORD}))
        self.assertEqual(self.request("/ui/session", cookie=cookie).status, 200)
        self.assertEqual(self.request("/ui/v3/auth/authenticate", cookie=cookie).status, 404)
        self.assertEqual(self.request("/ui/v2", '{"key": "/"}', cookie=cookie).status, 403)

    def test_v2_keys(self) -> None:
        """root can use the v2 API. Where that API's own users apply, and none has its password, it is a guest."""
        own_users = (("users/root", b'{"user": "root", "password": "v2"}'), ("enable", b""))
        for option in ("--enable-v2=", "--enable-v2=true"):
            self.start_server("--enable-ui", option)
            replies = ask(
                self.server, *(V2Request("PUT", f"/v2/auth/{path}".encode(), body) for path, body in own_users)
            )
            self.assertEqual([reply.status for reply in replies], [201, 200])
            self.enable_authentication()
            cookie = self.log_in(json.dumps({"user": "root", "password": PASSWORD}))
            request = json.dumps({"method": "PUT", "key": "/a", "form": {"value": "1"}})
            self.assertEqual(self.request("/ui/v2", request, cookie=cookie).status, 200, self.body)
            self.assertEqual(json.loads(self.body)["node"]["value"], "1")

    def test_snapshot_of_encrypted_store(self) -> None:
        """The page gets an error instead of the address of a download."""
        self.start_server("--enable-ui", write_keys(self.directory / "keys", OLD))
        self.enable_authentication()
        self.request("/ui/snapshot", cookie=self.log_in(json.dumps({"user": "root", "password": PASSWORD})))
        self.assertIn("--encryption-key-file", json.loads(self.body)["error"])

    def test_audit(self) -> None:
        """The audit trail has the user and address of the browser."""
        self.enable_authentication()
        cookie = self.log_in(json.dumps({"user": "root", "password": PASSWORD}))
        self.assertEqual(self.request("/ui/v3/kv/put", '{"key": "YQ=="}', cookie=cookie).status, 200)
        entry = self.audited(self.audit)[-1]
        self.assertEqual((entry["user"], entry["method"], entry["keys"]), ("root", "KV/Put", ["a"]))
        self.assertRegex(entry["address"], r"127\.0\.0\.1:[1-9]")

    def test_certificate(self) -> None:
        """A certificate names the user, and the cookie that was given to its owner needs it."""
        assert self.server.tls is not None
        certificate = issue_user_certificate(self.server.tls.ca.parent, "alice").certificate
        for expected in ("", "alice"):
            cookie = self.log_in("{}", certificate)
            self.request("/ui/session", certificate=certificate, cookie=cookie)
            self.assertEqual(json.loads(self.body)["user"], expected)
            self.assertEqual(self.request("/ui/session", cookie=cookie).status, 401)
            if not expected:
                self.enable_authentication()

    def test_own_member(self) -> None:
        """The member that serves the page is called as the browser's user, not with the certificate of the member."""
        assert self.server.tls is not None
        member_id = self.call(StatusRequest()).header.member_id
        self.enable_authentication()
        root = issue_user_certificate(self.server.tls.ca.parent, "root").certificate
        self.request("/ui/defragment", json.dumps({"ids": [f"{member_id:x}"]}), root, self.log_in("{}", root))
        self.assertIn(b'"newSize"', self.body)

    def test_too_many_attempts(self) -> None:
        """Passwords cannot be guessed quickly, not even by many attempts at the same time."""
        self.enable_authentication()
        login = '{"user": "root", "password": "%s"}'
        with ThreadPoolExecutor(3 * MAX_FAILURES) as threads:
            answers = threads.map(lambda _: self.request("/ui/login", login % "x").status, range(3 * MAX_FAILURES))
        self.assertEqual(Counter(answers), {400: MAX_FAILURES, 429: 2 * MAX_FAILURES})
        self.assertEqual(self.request("/ui/login", login % PASSWORD).status, 429)
        self.assertIn(b"too many failed attempts", self.body)
