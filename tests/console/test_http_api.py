"""The HTTP API in a real browser: its ``EventSource``, its cache, and what pages can do with stored values."""

from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any, Final

from google.protobuf.message import Message
from playwright.sync_api import Page

from tests.console.browser import BrowserCase, browser
from tests.support.servers.cases.console import PASSWORD
from tests.support.servers.cases.httpapi import CREATE_ONLY, HTTPCase, when_available
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess, free_ports
from twistedkv.pb import rpc_pb2 as pb

LISTEN: Final = """url => {
    window.seen = [];
    window.source = new EventSource(url, { withCredentials: true });
    for (const name of ["ready", "put", "delete", "compacted", "problem"])
        source.addEventListener(name, (event) => seen.push({ name, ...JSON.parse(event.data) }));
}"""
FETCH: Final = """async ([url, settings]) => {
    try {
        const response = await fetch(url, { credentials: "include", ...settings });
        return { status: response.status, fields: Object.fromEntries(response.headers), text: await response.text() };
    } catch {
        return null;
    }
}"""
EMBED: Final = """([tag, src]) => new Promise((resolve) => {
    const element = Object.assign(document.createElement(tag), { src });
    element.onload = element.onerror = (event) => resolve(event.type);
    document.body.append(element);
})"""
# A form sends NAME=VALUE, so the name and the value together are the JSON.
SUBMIT: Final = """action => {
    const form = Object.assign(document.createElement("form"), { action, method: "POST", enctype: "text/plain" });
    const name = '{"then": [{"op": "put", "key": "a", "value": "';
    form.append(Object.assign(document.createElement("input"), { name, value: '"}]}' }));
    document.body.append(form);
    form.submit();
}"""
TRANSACTION: Final = '{"then": [{"op": "put", "key": "a", "value": "changed"}]}'
MARK: Final = "top.hasRun = true"
PROGRAMS: Final = {
    "a.html": f"<!doctype html><script>{MARK}</script>",
    "a.svg": f'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"><script>{MARK}</script></svg>',
    "a.js": MARK,
}
CLOSED: Final = 2  # The readyState of an EventSource that has given up.


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Another origin</title><body>")

    def log_message(self, *arguments: object) -> None:
        pass


class PublicProcess(TwistedkvProcess):
    """A member with TLS that asks for no certificate, so the browser itself speaks HTTP/2 with it.

    For a client certificate, Playwright puts a proxy of its own in between, which answers for a member that is down.
    """

    def _shared_options(self) -> list[str]:
        options = super()._shared_options()
        del options[options.index("--trusted-ca-file") : options.index("--client-cert-auth") + 1]
        return options


class PageCase(BrowserCase, HTTPCase):
    """Has a tab of its own for each test, and a web server for a page of another origin."""

    def setUp(self) -> None:
        super().setUp()
        pages = ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage)
        Thread(target=pages.serve_forever, args=(0.02,), daemon=True).start()
        self.addCleanup(pages.server_close)
        self.addCleanup(pages.shutdown)
        self.origin = f"http://127.0.0.1:{pages.server_port}"

    def visit(self, address: str, certificates: TLSFiles | None = None) -> Page:
        """Open an address in a new browser profile."""
        settings: dict[str, Any] = {}
        if certificates:
            pair = {"certPath": certificates.client_cert, "keyPath": certificates.client_key}
            settings["client_certificates"] = [{"origin": self.server.endpoint, **pair}]
        self.page = browser().new_page(ignore_https_errors=True, **settings)
        self.addCleanup(self.page.close)
        self.page.set_default_timeout(HANG_S * 1000)
        self.page.goto(address)
        return self.page

    def fetch(self, target: str, **settings: object) -> Any:
        """The response to a request of the page; None if the browser withholds it."""
        return self.page.evaluate(FETCH, [self.server.endpoint + target, settings])

    def listen(self, target: str) -> None:
        self.page.evaluate(LISTEN, self.server.endpoint + target)

    def seen(self, name: str) -> list[dict[str, Any]]:
        """The data of the events with this name."""
        return [each for each in self.page.evaluate("seen") if each["name"] == name]

    def has_given_up(self) -> bool:
        return bool(self.page.evaluate("source.readyState") == CLOSED)

    def wait_for(self, name: str, **data: object) -> None:
        """Wait for an event whose data has these members."""

        def has_arrived() -> bool:
            self.assertFalse(self.has_given_up(), self.page.evaluate("seen"))
            return any(data.items() <= each.items() for each in self.seen(name))

        until(f"the event {name} {data} arrives", has_arrived)


class EventSourceTests(PageCase):
    def begin(self) -> None:
        self.visit(self.origin)
        self.listen("/kv/jobs/")
        self.wait_for("ready")

    def restart_with(self, *requests: Message) -> None:
        """Start the member again, and make requests on a port that the browser does not know. So it cannot be first."""
        self.server.port, known_port = self.spare_port, self.server.port
        self.server.start()
        self.use(self.server)
        self.call(*requests)
        self.server.stop()
        self.server.port = known_port
        self.server.start()
        self.use(self.server)

    def start_member(self, **settings: Any) -> None:
        (self.spare_port,) = free_ports(1)
        self.start_server(f"--cors={self.origin}", **settings)
        self.begin()

    def assert_puts(self, keys: Sequence[str]) -> None:
        self.wait_for("put", key=keys[-1])
        self.assertEqual([each["key"] for each in self.seen("put")], keys)

    def check_restarts(self) -> None:
        self.server.stop()  # before the first change
        self.restart_with(pb.PutRequest(key=b"jobs/1"))
        self.put("jobs/2")
        self.wait_for("put", key="jobs/2")
        self.server.kill9()
        self.restart_with(pb.PutRequest(key=b"jobs/3"))
        self.put("jobs/4")
        self.assert_puts(["jobs/1", "jobs/2", "jobs/3", "jobs/4"])

    def test_restarts_with_http1(self) -> None:
        """No change is missed or repeated across a stop and a kill."""
        self.start_member(plaintext=True)
        self.check_restarts()

    def test_restarts_with_http2(self) -> None:
        """The same with TLS, where a stop resets the stream instead of closing the connection."""
        self.start_member(kind=PublicProcess)
        self.check_restarts()

    def test_compaction(self) -> None:
        """A page is told if the changes that it has missed are compacted, and gets the later ones."""
        self.start_member(plaintext=True)
        missed = [pb.PutRequest(key=b"jobs/missed")] * 2
        revision = self.call(pb.RangeRequest(key=b"a")).header.revision + len(missed)
        self.server.stop()
        self.restart_with(*missed, pb.CompactionRequest(revision=revision))
        self.wait_for("compacted")
        self.put("jobs/later")
        self.assert_puts(["jobs/later"])
        self.assertEqual(len(self.seen("compacted")), 1)

    def test_member_without_leader(self) -> None:
        """The browser keeps trying while the member has no leader."""
        cluster = self.cluster_of(TwistedkvProcess, options=[f"--cors={self.origin}"], secure=False)
        cluster.start()
        self.server = cluster.members[0]
        self.begin()
        other = cluster.add_when_allowed(TwistedkvProcess)  # the majority is lost until it starts
        self.wait_for("problem", status=503)
        until("the browser has tried again", lambda: len(self.seen("problem")) > 1 or self.has_given_up())
        other.start()
        when_available(lambda: self.curl(other).put("/kv/jobs/1", b"", *CREATE_ONLY))
        self.assert_puts(["jobs/1"])


class OwnOriginTests(PageCase):
    def setUp(self) -> None:
        super().setUp()
        self.start_server("--enable-ui", plaintext=True)

    def test_values_are_not_run(self) -> None:
        """Stored HTML, SVG and JavaScript are shown as text, and even a page of the member cannot embed them."""
        page = self.visit(f"{self.server.endpoint}/version")  # unlike the console, it has no policy that forbids this
        for name, program in PROGRAMS.items():
            self.put(name, program)
            address = f"{self.server.endpoint}/kv/{name}"
            self.assertEqual([page.evaluate(EMBED, [tag, address]) for tag in ("script", "img")], ["error", "error"])
            page.evaluate(EMBED, ["iframe", address])
        self.assertIsNone(page.evaluate("window.hasRun"))
        for name, program in PROGRAMS.items():
            page.goto(f"{self.server.endpoint}/kv/{name}")
            self.assertEqual((page.inner_text("body"), page.evaluate("window.hasRun")), (program, None))

    def test_cache_always_asks(self) -> None:
        """A page of the console's origin gets each new value, although the browser has a copy of the old one."""
        self.visit(f"{self.server.endpoint}/ui/")
        for value in ("1", "2"):
            self.put("a", value)
            self.assertEqual([self.fetch("/kv/a")["text"] for _ in range(2)], [value, value])
            self.assertIn(f'"value":"{value}"', self.fetch("/kv/")["text"])
        self.call(pb.DeleteRangeRequest(key=b"a"))
        self.assertEqual(self.fetch("/kv/a")["status"], 404)


class OtherOriginTests(PageCase):
    def check_refused(self) -> None:
        """The browser can read the key by its address, but the page of another origin cannot use it in any way."""
        self.assertEqual(self.page.inner_text("body"), "secret")
        revision = self.call(pb.RangeRequest(key=b"a")).header.revision
        self.page.goto(self.origin)
        self.assertIsNone(self.fetch("/kv/a"))
        self.assertIsNone(self.fetch("/kv/a", method="PUT", body="changed"))
        self.assertIsNone(self.fetch("/kv/a", method="DELETE"))
        for mode in ("cors", "no-cors"):  # the browser sends these without a preflight
            self.fetch("/txn", method="POST", body=TRANSACTION, mode=mode)
            self.fetch("/v3/kv/deleterange", method="POST", body='{"key":"YQ=="}', mode=mode)
        self.assertIsNone(self.fetch("/v3/kv/range", method="POST", body='{"key":"YQ=="}'))
        self.assertIsNone(self.fetch("/v2/keys/"))
        self.listen("/kv/a")
        until("the stream is refused", lambda: self.has_given_up() or bool(self.seen("ready")))
        self.assertEqual(self.seen("ready"), [])
        with self.page.expect_navigation() as navigation:
            self.page.evaluate(SUBMIT, f"{self.server.endpoint}/txn")
        self.assertEqual(navigation.value.status, 403)
        self.assertEqual(self.call(pb.RangeRequest(key=b"a")).header.revision, revision)

    def test_certificate_is_not_lent(self) -> None:
        """By default, a page of another origin cannot use the browser's certificate."""
        self.start_server("--enable-ui")
        self.put("a", "secret")
        self.visit(f"{self.server.endpoint}/kv/a", self.server.tls)
        self.check_refused()

    def test_password_is_not_lent(self) -> None:
        """A page of another origin cannot use a password that the browser remembers."""
        self.start_server(plaintext=True)
        self.put("a", "secret")
        self.add_users()
        self.act_as("root")
        self.visit(f"http://root:{PASSWORD}@{self.server.address}/kv/a")
        self.page.goto(f"{self.server.endpoint}/kv/a")
        self.check_refused()

    def test_console_does_not_open_the_api(self) -> None:
        """``--enable-ui`` lets a browser without a certificate connect, but not use the keys."""
        self.start_server("--enable-ui")
        self.put("a", "secret")
        self.visit(f"{self.server.endpoint}/ui/")
        for response in (self.fetch("/kv/a"), self.fetch("/txn", method="POST", body=TRANSACTION)):
            self.assertGreaterEqual(response["status"], 400)
        self.assertEqual(self.call(pb.RangeRequest(key=b"a")).kvs[0].value, b"secret")

    def test_named_origin(self) -> None:
        """With its origin in ``--cors``, a page writes with conditions, reads the header fields, and gets events."""
        self.start_server("--enable-ui", f"--cors={self.origin}")
        self.visit(self.origin, self.server.tls)
        self.listen("/kv/")
        self.wait_for("ready")
        etag = self.fetch("/kv/a", method="PUT", body="1", headers={"If-None-Match": "*"})["fields"]["etag"]
        statuses = [self.fetch("/kv/a", method="PUT", headers={"If-Match": etag})["status"] for _ in range(2)]
        self.assertEqual(statuses, [200, 412])
        self.assertIn("kv-ttl", self.fetch("/kv/b?ttl=1h", method="PUT")["fields"])
        self.assertIn("link", self.fetch("/kv/?limit=1")["fields"])
        self.assertEqual(self.fetch("/kv/b", method="DELETE")["status"], 204)
        self.fetch("/txn", method="POST", body=TRANSACTION, headers={"Content-Type": "application/json"})
        self.wait_for("put", key="a", value="changed")
