"""``/v2/members`` and ``/v2/machines``: what is shown, changed and refused, in etcd's words."""

from functools import partial
from typing import Any

import bcrypt
import orjson
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import learner, started, waiting
from tests.support.members.services import QUICK, ServingMember
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.errors import MemberExistsError
from twistedkv.protocols.http import CompleteResponse
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.v2.auth import V2User

ME = 1
JSON = (b"Content-Type", b"application/json")
CLUSTER = (b"X-Etcd-Cluster-Id", b"9")
TYPED = (("content-type", "application/json"),)
ONE = '{"id":"1","name":"m1","peerURLs":["http://m1:2380"],"clientURLs":["http://m1:2379"]}'


class MembersCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.make()

    def make(self, *members: MemberInfo) -> None:
        """Start the leader of a cluster of these members; by default it is alone."""
        self.member = ServingMember(*members or [started(ME)])
        self.addCleanup(self.member.stop)
        self.members = self.member.applier.membership.members
        self.site = self.member.v2_site()

    def break_changes(self, error: Exception) -> None:
        """Make all changes of members fail."""

        async def fail(*arguments: object, **options: object) -> None:
            raise error

        for name in ("add", "remove", "update"):
            self.patch(self.member.reconfiguration, name, fail)

    def begin(
        self, method: str, below: str = "", body: bytes = b"", fields: tuple[tuple[str, str], ...] = TYPED
    ) -> RecordingWriter:
        """One request, which may not be answered yet."""
        writer = RecordingWriter()
        self.site.serve(V2Request(method, f"/v2/members{below}", "", fields, body, PEER), writer)
        self.member.turn()
        return writer

    def ask(self, *arguments: Any, **more: Any) -> CompleteResponse:
        """The answer to one request."""
        (answer,) = self.begin(*arguments, **more).answers
        return answer

    def assert_answer(self, answer: CompleteResponse, status: int, body: str) -> None:
        """An answer in JSON that names the cluster."""
        self.assertEqual((answer.status, answer.body.decode()), (status, body))
        self.assertEqual(tuple(answer.fields.pairs), (JSON, CLUSTER))


class ListTests(MembersCase):
    def test_all_members(self) -> None:
        """All members are listed by id, including learners and those that have not started."""
        self.make(started(ME), waiting(0x1F), learner(2))
        body = (
            '{"members":[' + ONE + ',{"id":"2","name":"m2","peerURLs":["http://m2:2380"],"clientURLs":[]},'
            '{"id":"1f","name":"","peerURLs":["http://m31:2380"],"clientURLs":[]}]}\n'
        )
        for below in ("", "/"):
            self.assert_answer(self.ask("GET", below), 200, body)

    def test_a_long_list_has_no_length(self) -> None:
        """A list longer than 2 KiB has no Content-Length, because Go's server sends it in chunks."""
        self.assertTrue(self.ask("GET").measured)
        self.make(*map(started, range(1, 31)))
        answer = self.ask("GET")
        self.assertGreater(len(answer.body), 2048)
        self.assertFalse(answer.measured)

    def test_the_leader(self) -> None:
        """``/leader`` returns the leader, or status 503 if there is none."""
        self.assert_answer(self.ask("GET", "/leader"), 200, ONE + "\n")
        self.make(started(ME), started(2))
        for change in (self.member.lose_leader, partial(self.member.follow, 7)):  # 7 is not a member
            change()
            self.assert_answer(self.ask("GET", "/leader"), 503, '{"message":"During election"}')

    def test_other_paths(self) -> None:
        """Other paths get status 404, including those of single members."""
        for below in ("/1", "/leader/", "/x/y"):
            self.assert_answer(self.ask("GET", below), 404, '{"message":"Not found"}')

    def test_names_are_escaped(self) -> None:
        """Names are escaped like in Go, including invalid UTF-8."""
        self.make(MemberInfo(ME, ("http://m1:2380",), 'a<"\udcff\ufffdé', ("http://m1:2379",)))
        self.assertIn(b'"name":"a\\u003c\\"\\ufffd\xef\xbf\xbd\xc3\xa9"', self.ask("GET").body)

    def test_other_methods(self) -> None:
        """Unsupported methods get status 405 for every path, without the id of the cluster."""
        for method in ("HEAD", "PATCH", "get"):
            answer = self.ask(method, "/leader")
            self.assertEqual((answer.status, answer.body), (405, b"Method Not Allowed\n"))
            fields = dict(answer.fields.pairs)
            self.assertEqual(fields[b"Allow"], b"GET,POST,DELETE,PUT")
            self.assertNotIn(b"X-Etcd-Cluster-Id", fields)


class ChangeTests(MembersCase):
    def test_add(self) -> None:
        """The response has the new member with its id and sorted URLs. The rest of the path is ignored."""
        self.make(started(ME))
        answer = self.ask("POST", "/x", b'{"peerURLs":["http://b:1"," http://a:1 "]}')
        new = next(each for each in self.members.values() if each.id != ME)
        text = f'{{"id":"{new.id:x}","name":"","peerURLs":["http://a:1","http://b:1"],"clientURLs":[]}}\n'
        self.assert_answer(answer, 201, text)
        self.assertFalse(new.is_learner)

    def test_add_is_answered_when_it_is_applied(self) -> None:
        """The response is sent when the change has been applied."""
        disk = self.member.station.slow_disk()
        writer = self.begin("POST", "", b'{"peerURLs":["http://a:1"]}')
        self.assertEqual(writer.answers, [])
        disk.release()
        self.assertEqual([answer.status for answer in writer.answers], [201])

    def test_add_conflicts(self) -> None:
        """A URL or id that another member already has is refused."""
        answer = self.ask("POST", "", b'{"peerURLs":["http://m1:2380"]}')
        self.assert_answer(answer, 409, '{"message":"membership: peerURL exists"}')
        self.break_changes(MemberExistsError())
        answer = self.ask("POST", "", b'{"peerURLs":["http://a:1"]}')
        self.assert_answer(answer, 409, '{"message":"membership: ID exists"}')

    def test_strict_checks(self) -> None:
        """A change that could cost the quorum gets status 500 without a reason."""
        self.make(started(ME), waiting(2))
        answer = self.ask("POST", "", b'{"peerURLs":["http://a:1"]}')
        self.assert_answer(answer, 500, '{"message":"Internal Server Error"}')
        self.make()
        self.assert_answer(self.ask("DELETE", "/1"), 500, '{"message":"Internal Server Error"}')

    def test_urls_that_reach_nobody(self) -> None:
        """URLs to which no member could connect are refused, although etcd accepts them."""
        for url in (b"http://a:1?x=1", b"http://:1", b"unix://a:1"):
            for method, below in (("POST", ""), ("PUT", "/1")):
                answer = self.ask(method, below, b'{"peerURLs":["%b"]}' % url)
                self.assert_answer(answer, 400, '{"message":"etcdserver: given member URLs are invalid"}')

    def test_remove(self) -> None:
        """The id is hexadecimal, in any case and with leading zeros. Removing a member again gets status 410."""
        self.make(started(ME), started(0xAB), started(3))
        answer = self.ask("DELETE", "/00Ab", fields=())
        self.assertEqual((answer.status, answer.body, tuple(answer.fields.pairs)), (204, b"", (CLUSTER,)))
        self.assertNotIn(0xAB, self.members)
        answer = self.ask("DELETE", "/ab")
        self.assert_answer(answer, 410, '{"message":"Member permanently removed: ab"}')

    def test_members_that_are_not(self) -> None:
        """The error for an unknown member has its id, or the path as it was sent if that is not an id."""
        self.make(*(started(each) for each in (ME, 2, 3)))
        for below, shown in {
            "/0012": "12",
            "/ffffffffffffffff": "ffffffffffffffff",
            "/11112222333344445": "11112222333344445",
            "/0x12": "0x12",
            "/12/": "12/",
            "/12/3": "12/3",
            "/+1": "+1",
            "/1_2": "1_2",
            '/"<x>': '\\"\\u003cx\\u003e',
            "/\udcff": "\\ufffd",
            "/\u0661": "\u0661",
        }.items():
            text = f'{{"message":"No such member: {shown}"}}'
            self.assert_answer(self.ask("DELETE", below), 404, text)
            self.assert_answer(self.ask("PUT", below, b'{"peerURLs":["http://a:1"]}'), 404, text)

    def test_a_member_must_be_named(self) -> None:
        """Changes without a member's id get status 405, even if they are invalid otherwise."""
        for method in ("DELETE", "PUT"):
            for below in ("", "/"):
                answer = self.ask(method, below, b"x", fields=())
                self.assertEqual((answer.status, answer.body), (405, b"Method Not Allowed\n"))
                fields = dict(answer.fields.pairs)
                self.assertEqual(fields.get(b"X-Etcd-Cluster-Id"), b"9")
                self.assertNotIn(b"Allow", fields)

    def test_update(self) -> None:
        """A member's URLs can be replaced by others that no member has."""
        self.make(started(ME), started(2), started(3))
        answer = self.ask("PUT", "/2", b'{"peerURLs":["http://new:1"]}')
        self.assertEqual((answer.status, answer.body, tuple(answer.fields.pairs)), (204, b"", (CLUSTER,)))
        self.assertEqual(self.members[2].peer_urls, ("http://new:1",))
        answer = self.ask("PUT", "/2", b'{"peerURLs":["http://m1:2380"]}')
        self.assert_answer(answer, 409, '{"message":"membership: peerURL exists"}')
        self.ask("DELETE", "/2")
        answer = self.ask("PUT", "/2", b'{"peerURLs":["http://m7:2380"]}')
        self.assert_answer(answer, 500, '{"message":"Internal Server Error"}')

    def test_failures_are_logged(self) -> None:
        """An unexpected error gives status 500, and is logged."""
        self.break_changes(RuntimeError("no"))
        for method, below in (("POST", ""), ("DELETE", "/1"), ("PUT", "/1")):
            answer = self.ask(method, below, b'{"peerURLs":["http://a:1"]}')
            self.assert_answer(answer, 500, '{"message":"Internal Server Error"}')
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 3)


class BodyTests(MembersCase):
    def test_bodies_that_are_refused(self) -> None:
        """Invalid JSON and invalid URLs are answered with 400 and a reason."""
        last_index = self.member.node.log.last_index
        for body, text in {
            "x": str(self.assertRaises(ValueError, orjson.loads, "x")),
            "{}": "no valid URLs given",
            "null": "no valid URLs given",
            '{"peerURLs":null}': "no valid URLs given",
            '{"peerURLs":["http://a:1"],"PEERURLS":null}': "no valid URLs given",
            "[]": "expected an object",
            '{"peerURLs":"x"}': "expected an array of strings",
            '{"peerURLs":[true,2]}': "expected a string",
            '{"peerURLs":[null]}': "URL scheme must be http, https, unix, or unixs: ",
            '{"peerurl\u017f":["http://a"]}': 'URL address does not have the form \\"host:port\\": http://a',
        }.items():
            for method, below in (("POST", ""), ("PUT", "/1")):
                answer = self.ask(method, below, body.encode())
                self.assert_answer(answer, 400, f'{{"message":"{text}"}}')
        for body in ("", " {", '{"peerURLs":["http://a:1"]} x', '{"peerURLs":[],}'):
            self.assertEqual(self.ask("POST", "", body.encode()).status, 400, body)
        self.assertEqual(self.member.node.log.last_index, last_index)

    def test_content_type(self) -> None:
        """Bodies of other types than JSON are refused. The type is case-insensitive only if it has parameters."""
        for given, shown in {
            "": "",
            "text/plain": "text/plain",
            "Application/JSON": "Application/JSON",
            " Text/Plain ; x": "text/plain",
        }.items():
            fields = (("content-type", given),) if given else ()
            answer = self.ask("POST", "", b"{}", fields=fields)
            self.assert_answer(answer, 415, f'{{"message":"Bad Content-Type {shown}, accept application/json"}}')
        for given in ("application/json", "Application/JSON; charset=utf-8", "application/json ;x"):
            self.assertEqual(self.ask("POST", "", b"{}", fields=(("content-type", given),)).status, 400)


class AccessTests(MembersCase):
    def setUp(self) -> None:
        self.make(started(ME), started(2), started(3))
        password = bcrypt.hashpw(b"pw", bcrypt.gensalt(QUICK, b"2a")).decode()
        self.member.applier.v2.set("/2/users/root", False, V2User("root", password, ("root",)).encoded())
        self.member.applier.v2.set("/2/enabled", False, "true")

    def test_who_may_not(self) -> None:
        """A client without permission gets status 401, and nothing changes."""
        answer = self.ask("DELETE", "/2")
        self.assertEqual((answer.status, answer.body), (401, b'{"message":"Insufficient credentials"}'))
        self.assertEqual(tuple(answer.fields.pairs), (JSON,))
        self.assertIn(2, self.members)

    def test_a_password_that_takes_time(self) -> None:
        """The request waits while the client's password is checked."""
        self.member.threads.held = []
        writer = self.begin("DELETE", "/2", fields=(("authorization", "Basic cm9vdDpwdw=="),))
        self.assertEqual(writer.answers, [])
        self.member.threads.release()
        self.member.turn()
        self.assertEqual([answer.status for answer in writer.answers], [204])


class MachinesTests(MembersCase):
    def test_machines(self) -> None:
        """The client URLs of all members are listed in order, separated by commas."""
        self.make(MemberInfo(ME, ("http://m1:2380",), "m1", ("http://c:1", "http://a:2")), started(2), waiting(3))
        seen = []
        for method, path in (("GET", ""), ("HEAD", ""), ("POST", ""), ("GET", "/"), ("POST", "/x")):
            writer = RecordingWriter()
            self.site.serve(V2Request(method, f"/v2/machines{path}", "", (), b"", PEER), writer)
            (answer,) = writer.answers
            seen.append((answer.status, answer.body.decode(), dict(answer.fields.pairs).get(b"Allow")))
        listed = "http://a:2, http://c:1, http://m2:2379"
        refused = (405, "Method Not Allowed\n", b"GET,HEAD")
        missing = (404, "404 page not found\n", None)
        self.assertEqual(seen, [(200, listed, None), (200, listed, None), refused, missing, missing])
