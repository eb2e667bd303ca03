"""Requests for keys of the v2 API by users who lack a permission, or who lose it meanwhile."""

import json
from base64 import b64encode

from twisted.internet.defer import Deferred

from tests.support.members.membercase import started
from tests.support.members.services import ME
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from tests.support.v2.keyscase import FORM, KeysCase
from twistedkv.api.v2.access import AccessGrant, V2AccessControl
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.state.v2.auth import V2Permissions, V2Role, V2User


class ScriptedAccess:
    """Makes the decisions of access control as the test says."""

    def __init__(self) -> None:
        self.open = False
        self.looks = 0  # whether it is
        self.verdict: Deferred[bool] | bool = True
        self.asked: list[tuple[str, str, bool]] = []

    def open_to_all(self) -> bool:
        self.looks += 1
        return self.open

    async def may_use_key(self, request: V2Request, key: str, recursive: bool) -> AccessGrant | None:
        self.asked.append((request.method, key, recursive))
        is_allowed = await self.verdict if isinstance(self.verdict, Deferred) else self.verdict
        return AccessGrant(key) if is_allowed else None


class RevocationTests(KeysCase):
    """Requests that wait while the user ann, who may use all keys, loses that right."""

    members = (started(ME), started(2))

    def setUp(self) -> None:
        super().setUp()
        self.store = self.member.applier.v2
        self.answer("PUT", "/a", "value=old")
        self.put("/2/roles/guest", V2Role("guest", V2Permissions(("/public",), ())).encoded())
        self.put("/2/roles/reader", V2Role("reader", V2Permissions(("/*",), ("/*",))).encoded())
        self.put_ann("pw", "reader")

    def put(self, path: str, value: str) -> None:
        self.store.set(path, False, value)

    def put_ann(self, password: str, *roles: str) -> None:
        password_hash = self.successResultOf(self.member.passwords.hashed(password.encode()))
        self.put("/2/users/ann", V2User("ann", password_hash, roles).encoded())

    def get(self, path: str, query: str) -> RecordingWriter:
        return self.ask("GET", path, query)

    def ask(self, method: str, path: str, query: str, body: bytes = b"") -> RecordingWriter:
        writer, fields = RecordingWriter(), (("authorization", "Basic " + b64encode(b"ann:pw").decode()),)
        self.site.find(method, "/v2/keys" + path, query, fields + FORM).serve(body, PEER, writer)
        self.member.turn()
        return writer

    def test_nothing_is_read_afterwards(self) -> None:
        """Long polls and streams end, also one that is behind, and a read that waits for the quorum is refused."""
        for revoke in (
            lambda: self.store.delete("/2/users/ann"),
            lambda: self.put_ann("other", "reader"),
            lambda: self.store.delete("/2/roles/reader"),
        ):
            self.setUp()
            self.put("/2/enabled", "true")
            stream, behind = (self.get("/a", "wait=true&stream=true") for _ in range(2))
            behind.writable = False
            self.put("/1/a", "allowed")
            self.assertIn(b"allowed", stream.pieces.pop())
            poll = self.get("/a", "wait=true")
            self.member.peers.silent = True
            quorum = self.get("/a", "quorum=true")
            revoke()
            self.put("/1/a", "secret")
            self.member.confirm()
            self.assertEqual([(each.pieces, each.ended) for each in (stream, behind, poll)], [([], True)] * 3)
            self.assertEqual((quorum.answers[0].status, self.store.hub.count), (401, 0))

    def test_a_write_applied_after_a_revocation_reveals_nothing(self) -> None:
        """A write that is applied after a revocation takes effect.

        Its response does not show what was written after the revocation.
        """
        for method, query, body, status in (
            ("PUT", "", b"value=mine", 200),
            ("PUT", "refresh=true&ttl=9", b"", 200),
            ("PUT", "prevValue=wrong", b"value=mine", 401),
            ("DELETE", "", b"", 200),
        ):
            for was_enabled in (True, False):
                self.setUp()
                self.put("/2/enabled", "true" if was_enabled else "false")
                self.member.peers.silent = True
                writer = self.ask(method, "/a", query, body)
                self.put("/2/enabled", "true")
                self.store.delete("/2/users/ann")
                self.put("/1/a", "secret")
                self.member.confirm()
                (answer,) = writer.answers
                self.assertEqual(answer.status, status)
                self.assertNotIn(b"secret", answer.body)

    def test_an_allowed_write_returns_the_previous_value(self) -> None:
        """The response to a write that is still allowed has the previous value, whatever else has changed."""
        self.put("/2/enabled", "true")
        self.member.peers.silent = True
        writer = self.ask("PUT", "/a", "", b"value=mine")
        self.put("/1/a", "newer")
        self.member.confirm()
        self.assertEqual(json.loads(writer.answers[0].body)["prevNode"]["value"], "newer")

    def test_auth_is_turned_on(self) -> None:
        """Clients that began to wait before count as guests."""
        private, public = self.get("/a", "wait=true"), self.get("/public", "wait=true")
        self.put("/2/enabled", "true")
        self.put("/1/a", "secret")
        self.put("/1/public", "news")
        self.assertEqual((private.pieces, private.ended, len(public.pieces)), ([], True, 1))


class PermissionTests(KeysCase):
    def setUp(self) -> None:
        super().setUp()
        self.scripted_access = ScriptedAccess()
        for name in ("open_to_all", "may_use_key"):
            self.patch(V2AccessControl, name, getattr(self.scripted_access, name))

    def test_who_may_not_is_refused(self) -> None:
        """A request without permission gets etcd's error, and has no effect."""
        self.scripted_access.verdict = False
        for method, target in (("GET", "/a?recursive=true"), ("PUT", "/a/"), ("GET", "?wait=true")):
            answer = self.answer(method, target)
            self.assertEqual(answer.status, 401)
            self.assertEqual(
                answer.body,
                b'{"errorCode":110,"message":"The request requires user authentication",'
                b'"cause":"Insufficient credentials","index":0}\n',
            )
        self.assertEqual(self.scripted_access.asked, [("GET", "/a", True), ("PUT", "/a/", False), ("GET", "", False)])
        self.assertEqual((self.member.take_v2_requests(), self.member.applier.v2.hub.count), ([], 0))

    def test_whether_all_may_is_asked_once(self) -> None:
        """Each valid request checks once whether authentication is enabled. Invalid ones do not check it."""
        for opened in (True, False):
            self.scripted_access.open = opened
            for method, target, body, looks in (
                ("PUT", "/a", "value=1", 1),
                ("PUT", "/a", "value=1&ttl=5", 1),
                ("PUT", "/a", "", 1),
                ("PUT", "/a?value=1", None, 1),
                ("POST", "/q", "value=1", 1),
                ("GET", "/a", None, 1),
                ("HEAD", "/a", None, 1),
                ("DELETE", "/a", None, 1),
                ("PUT", "/a", "value=%zz", 0),
                ("PUT", "/a?ttl=x", "value=1", 0),
                ("PATCH", "/a", "value=1", 0),
            ):
                self.scripted_access.looks = 0
                self.scripted_access.asked.clear()
                self.answer(method, target, body)
                self.assertEqual(
                    (self.scripted_access.looks, len(self.scripted_access.asked)),
                    (looks, looks * (not opened)),
                    (method, body),
                )

    def test_a_verdict_may_take_its_time(self) -> None:
        """A request waits until its permission has been checked."""
        for allowed, status in ((True, 201), (False, 401)):
            self.scripted_access.verdict = verdict = Deferred[bool]()
            writer, _ = self.send("PUT", "/a", "value=1")
            self.assertEqual((writer.answers, self.member.take_v2_requests()), ([], []))
            verdict.callback(allowed)
            self.member.turn()
            self.assertEqual(writer.answers[0].status, status)
            self.assertEqual(len(self.member.take_v2_requests()), allowed)

    def test_a_client_may_go_meanwhile(self) -> None:
        """If the client disconnects, the check is cancelled. If it is done, the watcher is removed."""
        self.scripted_access.verdict = verdict = Deferred[bool]()
        writer, cancel = self.send("GET", "/a?wait=true")
        cancel()
        self.assertTrue(verdict.called)
        self.assertEqual((writer.answers, writer.begun), ([], []))
        self.scripted_access.verdict = verdict = Deferred[bool]()
        writer, cancel = self.send("GET", "/a?wait=true")
        verdict.callback(True)
        self.assertEqual((len(writer.begun), self.member.applier.v2.hub.count), (1, 1))
        cancel()
        self.assertEqual(self.member.applier.v2.hub.count, 0)

    def test_a_verdict_that_fails_is_told(self) -> None:
        """If the permission cannot be checked, the client gets status 500, and the error is logged."""
        self.scripted_access.verdict = verdict = Deferred[bool]()
        writer, _ = self.send("GET", "/a")
        verdict.errback(RuntimeError("no threads"))
        self.assertEqual(writer.answers[0].status, 500)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
