"""Who may use the console's server, and what it answers without asking the cluster."""

import gc
import gzip
import json
from pathlib import Path
from shutil import rmtree
from typing import Final
from weakref import ref

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.httpfakes import RecordingWriter
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.console.actions.routes import ACTIONS
from twistedkv.console.files import read_files
from twistedkv.console.sessions import ConsoleSession, SessionStore
from twistedkv.console.site import PROOF, ConsoleSite
from twistedkv.protocols.http import RequestHead
from twistedkv.protocols.rpc import CallPeer

HOST: Final = "127.0.0.1:2379"
BROWSER: Final = CallPeer("127.0.0.1", 50000, None, secure=False)


class SiteCase(SynchronousTestCase):
    """Requests that the console answers without asking the cluster."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.sessions = SessionStore(self.clock)
        self.site = ConsoleSite(self.sessions, self.clock.seconds, lambda error, path: self.fail(path), {"127.0.0.1"})

    def new_session(self, *, is_read_only: bool = False) -> ConsoleSession:
        return ConsoleSession(Channel([Endpoint.parse("127.0.0.1:1")], self.clock), is_read_only=is_read_only)

    def signed_in(self, session: ConsoleSession) -> dict[str, str]:
        """The header fields that the page sends in this session."""
        return {PROOF: "1", "cookie": f"twistedkv-console-2379={self.sessions.add(session)}"}

    def request(self, method: str, path: str, fields: dict[str, str] | None = None, body: str = "{}") -> int:
        """Return the status of the response, and keep its header fields and body."""
        fields = fields or {}
        head = RequestHead(method, path, fields.get("host", HOST), tuple(fields.items()))
        writer = RecordingWriter()
        self.site.find(head, False).handler.serve(body.encode(), BROWSER, writer)
        if writer.begun:
            self.body = b"".join(writer.pieces)
            return 200
        (answer,) = writer.answers
        self.fields = {name.decode(): value.decode() for name, value in answer.fields.pairs}
        self.body = answer.body
        return answer.status


class AccessTests(SiteCase):
    def test_access(self) -> None:
        """Requests need the cookie, and cannot come from another page."""
        own = self.signed_in(self.new_session())
        for expected, fields in (
            (200, own),
            (200, own | {"origin": f"http://{HOST}"}),
            (200, own | {"origin": f"https://{HOST}"}),  # a proxy
            (200, own | {"sec-fetch-site": "same-origin"}),
            (403, own | {"sec-fetch-site": "same-site"}),
            (401, {PROOF: "1"}),
            (401, own | {"cookie": f"{own['cookie']}x"}),
            (403, {"cookie": own["cookie"]}),
            (403, own | {"origin": "http://example.org"}),
            (421, own | {"host": "example.org:2379"}),
        ):
            self.assertEqual(self.request("POST", "/ui/session", fields), expected, fields)
        for path in ("/ui/unknown", "/unknown"):
            self.assertEqual(self.request("POST", path, own), 404)
        for body in ("{", "[]"):
            self.assertEqual(self.request("POST", "/ui/session", own, body), 400)

    def test_address(self) -> None:
        """The address works repeatedly. A wrong one only opens the page if the browser has signed in already."""
        path = f"/ui/?token={self.sessions.invite(self.new_session())}"
        self.assertEqual((self.request("HEAD", path), self.fields.get("Set-Cookie")), (200, None))
        cookies = set()
        for _ in range(2):
            self.assertEqual(self.request("GET", path), 303)
            cookie, limits = self.fields["Set-Cookie"].split("; ", 1)
            self.assertEqual(limits, "Path=/ui/; HttpOnly; SameSite=Strict")
            cookies.add(cookie)
        self.assertEqual(len(cookies), 2)
        for fields, status in (({}, 403), ({"cookie": cookie}, 303)):
            self.assertEqual(self.request("GET", "/ui/?token=x", fields), status)
            self.assertNotIn("Set-Cookie", self.fields)

    def test_read_only(self) -> None:
        """In a read-only session, the server itself refuses changes."""
        fields = self.signed_in(self.new_session(is_read_only=True))
        for name in (
            *("v3/kv/txn", "v3/lease/grant", "copy", "delete-level", "defragment"),
            *("add-member", "promote-member", "remove-member", "move-leader", "v2"),
            *("disable-instance", "enable-instance", "add-user"),
        ):
            self.request("POST", f"/ui/{name}", fields, '{"method": "PUT", "key": "/a"}')
            self.assertIn(b"this console is read-only", self.body, name)


class FileTests(SiteCase):
    def test_files(self) -> None:
        """Browsers ask whether their copy of a file is current, and may neither embed the page nor guess types."""
        self.request("GET", "/ui/app.js")
        fields = self.fields
        self.assertEqual((fields["Cache-Control"], fields["X-Content-Type-Options"]), ("no-cache", "nosniff"))
        self.assertIn("default-src 'none'; script-src 'self' 'sha256-", fields["Content-Security-Policy"])
        self.assertIn("frame-ancestors 'none'", fields["Content-Security-Policy"])
        self.assertEqual(self.request("GET", "/ui/app.js", {"if-none-match": f"W/{fields['ETag']}"}), 304)
        self.assertEqual(self.request("GET", "/ui/app.js", {"if-none-match": '"older"'}), 200)
        self.assertEqual(self.request("HEAD", "/ui/app.js"), 200)
        for path in ("/ui/app.py", "/ui/../site.py", "/ui/keys/", "/ui/snapshot/x", "/ui/server/etcd.d.ts"):
            self.assertEqual(self.request("GET", path), 404, path)

    def test_upgrade(self) -> None:
        """All files are read at once, because those of another version may replace them."""
        folder = Path(self.mktemp())
        (folder / "keys").mkdir(parents=True)
        for name in ("index.html", "keys/view.js", "keys/README.md"):
            (folder / name).write_text("old")
        found = read_files(folder)
        rmtree(folder)
        self.assertEqual(found.keys(), {"index.html", "keys/view.js"})
        self.assertEqual(gzip.decompress(found["keys/view.js"].body), b"old")


class RequestTests(SiteCase):
    def test_session(self) -> None:
        """Nothing is kept of a session that has ended."""
        session = self.new_session(is_read_only=True)
        fields = self.signed_in(session)
        self.assertEqual(self.request("POST", "/ui/v3/kv/put", fields), 403)
        self.assertEqual(self.request("POST", "/ui/logout", fields), 200)
        left = ref(session)
        del session
        gc.collect()
        self.assertIsNone(left())

    def test_parameters(self) -> None:
        """The answer to a missing or wrong parameter names it. The cluster is not asked before all are right."""
        fields = self.signed_in(self.new_session())
        for name, parameters, problem in (
            ("access", {}, "user is missing"),
            ("access", {"user": "alice"}, "key is missing"),
            ("access", {"user": 1, "key": "YQ=="}, "user is not a string"),
            ("add-member", {"name": "m2"}, "peerURLs is missing"),
            ("add-member", {"name": "m2", "peerURLs": "https://10.0.0.4:2380"}, "peerURLs is not a list"),
            ("add-member", {"name": "m2", "peerURLs": [None]}, "peerURLs[0] is not a string"),
            ("add-member", {"name": "m2", "peerURLs": [], "isLearner": "no"}, "isLearner is not true or false"),
            ("holding", {"name": "YQ==", "revision": "first"}, "revision is not a 64-bit number"),
            ("holding", {"name": "a", "revision": "1"}, "name is not base64"),
            ("leases", {"ids": None}, "ids is missing"),
            ("leases-left", {"ids": [1.5]}, "ids[0] is not a 64-bit number"),
            ("level", {"prefix": "ä"}, "prefix is not base64"),
            ("level", {"flat": "yes"}, "flat is not true or false"),
            ("move-leader", {"id": 1}, "id is not a string"),
            ("promote-member", {}, "id is missing"),
            ("queues", {"names": {}}, "names is not a list"),
            ("queues", {"names": ["YQ==", 1]}, "names[1] is not a string"),
            ("remove-member", {}, "id is missing"),
            ("times", {"revisions": [str(1 << 63)]}, "revisions[0] is not a 64-bit number"),
            ("v2", {}, "key is missing"),
            ("v2", {"key": "/a", "form": "value=1"}, "form is not an object"),
            ("changes", {"after": "now"}, "after is not a 64-bit number"),
            ("copy", {"to": "YQ=="}, "from is missing"),
            ("defragment", {}, "ids is missing"),
            ("delete-level", {}, "prefix is missing"),
            ("history", {}, "key is missing"),
            ("search", {}, "part is missing"),
            ("sizes", {"prefixes": "YQ=="}, "prefixes is not a list"),
        ):
            status = self.request("POST", f"/ui/{name}", fields, json.dumps(parameters))
            self.assertEqual(status, 400 if name in ACTIONS else 200, name)  # the last line of a stream has its error
            error = json.loads(self.body)
            self.assertEqual((error["error"], error["code"]), (f"the parameter {problem}", 3), name)

    def test_without_session(self) -> None:
        """Without a session, only small requests are read. HTTP/2 may split the cookies into several fields."""
        site = self.site
        secret = site.sessions.add(self.new_session())
        limits = []
        for value in ("x", secret):
            fields = ((PROOF, "1"), ("cookie", "theme=dark"), ("cookie", f"twistedkv-console-2379={value}"))
            limits.append(site.find(RequestHead("POST", "/ui/v3/kv/put", HOST, fields), True).limit_bytes)
        self.assertEqual(limits, [64 << 10, 64 << 20])
