"""Requests for keys of the v2 API: parameters and their faults, answers, proposals and watches."""

import json

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME
from tests.support.protocols.httpfakes import PEER, InstantLog, RecordingWriter
from tests.support.v2.keyscase import KeysCase
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.api.v2.parameters import expiration_ns
from twistedkv.api.v2.site import V2Site
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse
from twistedkv.state.v2.history import CAPACITY
from twistedkv.state.v2.tree import MAX_DEPTH


class AnswerTests(KeysCase):
    members = (started(ME), started(2))

    def test_a_write_and_a_read(self) -> None:
        """The response has a status, header fields in etcd's spelling, and the node."""
        answer = self.answer("PUT", "/foo", "value=bar")
        node = b'{"key":"/foo","value":"bar","modifiedIndex":3,"createdIndex":3}'
        self.assertEqual((answer.status, answer.body), (201, b'{"action":"set","node":%b}\n' % node))
        self.assertEqual(
            list(answer.fields.pairs),
            [
                (b"Content-Type", b"application/json"),
                (b"X-Etcd-Cluster-Id", b"9"),
                (b"X-Etcd-Index", b"3"),
                (b"X-Raft-Index", b"4"),
                (b"X-Raft-Term", b"2"),
            ],
        )
        answer = self.answer("GET", "/foo")
        self.assertEqual((answer.status, answer.body), (200, b'{"action":"get","node":%b}\n' % node))
        self.assertEqual(self.answer("PUT", "/foo", "value=2").status, 200)
        self.member.follow(2)
        self.assertIn((b"X-Raft-Term", b"3"), self.answer("HEAD", "/foo").fields.pairs)

    def test_a_refusal_has_the_index_of_the_store_only(self) -> None:
        """An error has the index of the store, or 0 if the request did not reach the store."""
        self.answer("PUT", "/foo", "value=bar")
        for target, status, index in (("/nope", 404, b"3"), ("/foo?ttl=x", 400, b"0")):
            answer = self.answer("GET", target)
            self.assertEqual(answer.status, status)
            self.assertEqual([value for name, value in answer.fields.pairs if name.startswith(b"X-")], [b"9", index])

    def test_paths_are_those_of_the_store_and_back(self) -> None:
        """A trailing slash is ignored, and invalid UTF-8 is stored unchanged."""
        self.answer("PUT", "/d/\udcff/", "value=\xff%fe")
        (request,) = self.member.take_v2_requests()
        self.assertEqual((request.Path, request.Val), (b"/1/d/\xff", b"\xff\xfe"))
        self.assertIn(b'"key":"/d/\\ufffd","value":"\\ufffd\\ufffd"', self.answer("GET", "/d/\udcff").body)
        self.assertEqual(self.body("GET", "/")["node"]["nodes"][0]["key"], "/d")
        self.assertEqual(self.body("GET", "")["node"]["nodes"][0]["key"], "/d")

    def test_a_key_that_is_too_deep_is_refused_without_a_proposal(self) -> None:
        deepest = "/d" * MAX_DEPTH
        for method, key in (("PUT", f"{deepest}/k"), ("POST", deepest), ("PUT", "/" + "n" * 10_000 + "/d" * 20)):
            self.assertEqual(json.loads(self.answer(method, key, "value=1").body)["errorCode"], 209)
        self.assertEqual(self.member.take_v2_requests(), [])
        for method, key in (("PUT", deepest), ("POST", deepest[2:]), ("PUT", "/e" * 100 + "/" + "n" * 10_000)):
            self.assertEqual(self.answer(method, key, "value=1").status, 201)

    def test_a_stored_key_that_is_too_deep_can_be_used(self) -> None:
        key = "/d" * (MAX_DEPTH + 1)
        self.member.applier.v2.set(f"/1{key}", False, "1")
        for method in ("PUT", "GET", "DELETE"):
            self.assertEqual(self.answer(method, key, "value=2").status, 200)

    def test_methods_that_are_none_are_refused(self) -> None:
        """Unknown methods get status 405, even if the request is invalid otherwise. They are case-sensitive."""
        for method in ("PATCH", "put", "TRACE"):
            answer = self.answer(method, "/foo?ttl=%zz")
            self.assertEqual((answer.status, answer.body), (405, b"Method Not Allowed\n"))
            self.assertEqual(answer.fields.pairs[0], (b"Allow", b"HEAD,GET,PUT,POST,DELETE"))

    def test_what_the_store_does_is_shown(self) -> None:
        """Each kind of write returns its action and status."""
        for method, target, body, status, action in (
            ("PUT", "/a", "value=1", 201, "set"),
            ("PUT", "/a", "value=2&prevExist=true", 200, "update"),
            ("PUT", "/a", "value=3&prevValue=2", 200, "compareAndSwap"),
            ("PUT", "/a?prevIndex=5", "value=4", 200, "compareAndSwap"),
            ("PUT", "/b", "value=1&prevExist=false", 201, "create"),
            ("POST", "/q", "value=1", 201, "create"),
            ("PUT", "/d", "dir=true", 201, "set"),
            ("DELETE", "/d?dir=true", None, 200, "delete"),
            ("DELETE", "/q?recursive=true", None, 200, "delete"),
            ("DELETE", "/a?prevValue=4", None, 200, "compareAndDelete"),
        ):
            answer = self.answer(method, target, body)
            self.assertEqual((answer.status, json.loads(answer.body)["action"]), (status, action), target)

    def test_no_value_on_success(self) -> None:
        """With ``noValueOnSuccess``, PUT and POST return only the action. Other methods ignore it."""
        for method, target, body, shown in (
            ("PUT", "/a", "value=1&noValueOnSuccess=true", {"action": "set"}),
            ("POST", "/q", "noValueOnSuccess=1", {"action": "create"}),
        ):
            answer = self.answer(method, target, body)
            self.assertEqual((answer.status, json.loads(answer.body)), (201, shown))
        self.assertIn("node", self.body("GET", "/a?noValueOnSuccess=true"))
        self.assertIn("node", self.body("DELETE", "/a?noValueOnSuccess=true"))

    def test_listings(self) -> None:
        """A listing has one level, or all of them with ``recursive``, and is sorted on request."""
        for key in ("/d/b", "/d/a/x", "/d/c"):
            self.answer("PUT", key, "value=1")
        nodes = self.body("GET", "/d?sorted=true")["node"]["nodes"]
        self.assertEqual([node["key"] for node in nodes], ["/d/a", "/d/b", "/d/c"])
        self.assertNotIn("nodes", nodes[0])
        self.assertIn("nodes", self.body("GET", "/d?sorted=true&recursive=true")["node"]["nodes"][0])

    def test_hidden_keys(self) -> None:
        """Hidden keys are listed only on request. etcd has no parameter for that."""
        for key in ("/a/_b", "/_c/d", "/a/e"):
            self.answer("PUT", key, "value=v")
        for query, expected in (("", {"/a/e"}), ("&hidden=true", {"/a/_b", "/_c/d", "/a/e"})):
            directories = json.loads(self.answer("GET", f"/?recursive=true{query}").body)["node"]["nodes"]
            self.assertEqual({node["key"] for each in directories for node in each["nodes"]}, expected)

    def test_long_bodies_are_not_measured(self) -> None:
        """Responses longer than 2 KiB have no Content-Length, because Go's server sends them in chunks."""
        for length, measured in ((1900, True), (2048, False)):
            self.assertEqual(self.answer("PUT", f"/{length}", "value=" + "x" * length).measured, measured)
            self.assertEqual(self.answer("GET", f"/{length}").measured, measured)

    def test_times_to_live(self) -> None:
        """A TTL is proposed as an expiry time, by this member's clock."""
        shown = self.body("PUT", "/t", "ttl=5")["node"]
        self.assertEqual((shown["expiration"], shown["ttl"]), ("2026-11-25T19:13:25.5Z", 5))
        self.assertEqual(self.member.take_v2_requests()[-1].Expiration, 1_795_634_005_500_000_000)
        self.clock.advance(1.75)
        self.assertEqual(self.body("GET", "/t")["node"]["ttl"], 4)
        self.assertNotIn("ttl", self.body("PUT", "/t", "ttl=0")["node"])
        self.assertEqual(self.body("PUT", "/t", "ttl=18446744073709551615")["node"]["ttl"], -1)
        self.assertNotIn("expiration", self.body("PUT", "/t", "ttl=9223372036")["node"])
        self.assertFalse(self.member.take_v2_requests()[-2].HasField("PrevExist"))

    def test_moments_wrap_around_as_gos_do(self) -> None:
        """Expiry times overflow like Go's, which have 64 bits of nanoseconds."""
        now_ns = 1_795_634_000_000_000_000
        self.assertEqual(expiration_ns(5, now_ns), now_ns + 5_000_000_000)
        self.assertEqual(expiration_ns(2**64 - 1, now_ns), now_ns - 1_000_000_000)
        self.assertLess(expiration_ns(9_223_372_036, now_ns), 0)

    def test_what_is_proposed(self) -> None:
        """The log entry has all parameters of the request, in etcd's fields."""
        self.answer("PUT", "/a", "value=1&dir=true&prevValue=x&prevIndex=7&prevExist=true&refresh=false&ttl=")
        request = self.member.take_v2_requests()[-1]
        self.assertEqual((request.Method, request.Path, request.Val), ("PUT", b"/1/a", b"1"))
        self.assertEqual((request.Dir, request.PrevValue, request.PrevIndex), (True, b"x", 7))
        self.assertTrue(request.PrevExist and request.HasField("Refresh") and not request.Refresh)
        self.assertFalse(request.HasField("Expiration"))
        self.answer("DELETE", "/a?recursive=true&dir=true&prevExist=false")
        request = self.member.take_v2_requests()[-1]
        self.assertTrue(request.Recursive and request.Dir and request.HasField("PrevExist") and not request.PrevExist)

    def test_quorum_reads_wait_until_the_member_is_up_to_date(self) -> None:
        """A quorum read waits until the member is up to date, and then returns the current state."""
        self.member.peers.silent = True
        writer, _ = self.send("GET", "/a?quorum=true&wait=true")
        self.member.lose_messages()
        self.answer("PUT", "/a", "value=1")
        self.assertEqual(writer.answers, [])
        self.member.peers.silent = True
        self.assertEqual(self.body("HEAD", "/a?quorum=true")["node"]["value"], "1")  # which etcd answers at once
        self.member.confirm()
        self.clock.advance(1)
        self.assertEqual(json.loads(writer.answers[0].body)["node"]["value"], "1")

    def test_without_a_leader(self) -> None:
        """Without a leader, writes and quorum reads fail with the reason."""
        self.member.lose_leader()
        for writer, _ in (self.send("PUT", "/a", "value=1"), self.send("GET", "/a?quorum=true")):
            self.clock.advance(self.member.member.requests.timeout_s)
            (answer,) = writer.answers
            self.assertEqual(answer.status, 500)
            text = b'"message":"Raft Internal Error","cause":"etcdserver: request timed out","index":0}\n'
            self.assertTrue(answer.body.endswith(text), answer.body)

    def test_a_failure_of_our_own_is_logged(self) -> None:
        """An unexpected error gives status 500. Its text is only logged."""

        def broken(*arguments: object) -> None:
            raise RuntimeError("broken")

        self.patch(self.member.applier.v2, "find", broken)
        answer = self.answer("GET", "/a")
        self.assertEqual((answer.status, b"broken" in answer.body), (500, False))
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)

    def test_a_write_is_shown_to_all_alike(self) -> None:
        """A watch that finds a write in the history gets the same TTL as the response to the write."""
        answer = self.answer("PUT", "/t", "ttl=50")
        self.clock.advance(20)
        writer, _ = self.watch("/t?wait=true&waitIndex=1")
        self.assertEqual(writer.pieces, [answer.body])


class ParameterTests(KeysCase):
    def fault(self, method: str, target: str, body: str | None = None) -> tuple[int, str]:
        """Code and cause of a refusal that the store is not asked for."""
        answer = self.answer(method, target, body)
        shown = json.loads(answer.body)
        self.assertEqual((answer.status, shown["index"], self.member.take_v2_requests()), (400, 0, []))
        return shown["errorCode"], shown["cause"]

    def test_truth_values(self) -> None:
        """Only Go's spellings of booleans are accepted. The error names the parameter like etcd's."""
        for name in ("recursive", "sorted", "wait", "dir", "quorum", "stream", "noValueOnSuccess"):
            for value in (f"{name}=nope", f"{name}=", name):
                self.assertEqual(self.fault("GET", f"/a?{value}"), (209, f'invalid value for "{name}"'))
        for name in ("prevExist", "refresh"):
            for value in (f"{name}=nope", f"{name}=", name):
                self.assertEqual(self.fault("GET", f"/a?{value}"), (209, f"invalid value for {name}"))

    def test_numbers(self) -> None:
        """Numbers are unsigned and have 64 bits. Only a TTL may be empty."""
        for name, code in (("prevIndex", 203), ("waitIndex", 203), ("ttl", 202)):
            for value in ("abc", "-1", "%2B1", "1.5", "18446744073709551616"):
                self.assertEqual(self.fault("DELETE", f"/a?{name}={value}"), (code, f'invalid value for "{name}"'))
        self.assertEqual(self.fault("PUT", "/a", "prevIndex=")[0], 203)
        self.assertEqual(self.answer("PUT", "/a", "ttl=").status, 201)

    def test_faults_are_reported_in_etcds_order(self) -> None:
        """If several parameters are invalid, the error is for the same one as in etcd."""
        faults = [
            ("prevIndex=x", 'invalid value for "prevIndex"'),
            ("waitIndex=x", 'invalid value for "waitIndex"'),
            ("recursive=x", 'invalid value for "recursive"'),
            ("sorted=x", 'invalid value for "sorted"'),
            ("wait=x", 'invalid value for "wait"'),
            ("dir=x", 'invalid value for "dir"'),
            ("quorum=x", 'invalid value for "quorum"'),
            ("stream=x", 'invalid value for "stream"'),
            ("wait=true", '"wait" can only be used with GET requests'),
            ("prevValue=", '"prevValue" cannot be empty'),
            ("noValueOnSuccess=x", 'invalid value for "noValueOnSuccess"'),
            ("ttl=x", 'invalid value for "ttl"'),
            ("prevExist=x", "invalid value for prevExist"),
            ("refresh=x", "invalid value for refresh"),
        ]
        while faults:
            texts = [text for text, _ in faults]
            if "wait=x" in texts:
                texts.remove("wait=true")
            self.assertEqual(self.fault("PUT", "/a", "&".join(reversed(texts)))[1], faults.pop(0)[1])
        self.assertEqual(self.fault("PUT", "/a", "refresh=true&value=x")[0], 211)
        self.assertEqual(self.fault("PUT", "/a", "refresh=true&value=&ttl="), (212, "No TTL value set"))

    def test_wait_is_for_get(self) -> None:
        """Only GET accepts ``wait=true``."""
        for method in ("PUT", "POST", "DELETE", "HEAD"):
            self.assertEqual(self.fault(method, "/a?wait=true")[0], 209)
        self.assertEqual(self.answer("HEAD", "/a?wait=false").status, 404)

    def test_forms(self) -> None:
        """Parameters in the body take precedence over those in the query. Malformed forms get Go's error messages."""
        self.assertEqual(self.fault("PUT", "/a?x=%zz", "value=%yy"), (210, 'invalid URL escape "%yy"'))
        self.assertEqual(self.fault("PUT", "/a?x=%zz", "value=1"), (210, 'invalid URL escape "%zz"'))
        self.assertEqual(self.fault("PUT", "/a?x=%zz", "ttl=x"), (210, 'invalid URL escape "%zz"'))
        self.assertEqual(self.fault("GET", "/a?x=%zz"), (210, 'invalid URL escape "%zz"'))
        self.assertEqual(self.body("PUT", "/a?value=query&ttl=x", "value=body&ttl=")["node"]["value"], "body")
        self.assertEqual(self.body("PUT", "/a?value=query", "")["node"]["value"], "query")
        self.assertEqual(self.body("PUT", "/a?value=query")["node"]["value"], "query")
        self.assertEqual(self.body("DELETE", "/a", "prevValue=no&dir=x")["action"], "delete")
        request = V2Request("PUT", "/v2/keys/a", "", (("content-type", ";;"),), b"", PEER)
        writer = RecordingWriter()
        self.site.serve(request, writer)
        self.assertIn(b"mime: no media type", writer.answers[0].body)


class WatchTests(KeysCase):
    def test_a_long_poll(self) -> None:
        """A long poll gets the headers at once, and one event. Then its watcher is removed."""
        self.answer("PUT", "/foo", "value=1")
        writer, _ = self.watch("/foo?wait=true")
        self.assertIn((b"X-Etcd-Index", b"2"), writer.begun[0].pairs)
        self.assertEqual((writer.pieces, writer.ended, self.member.applier.v2.hub.count), ([], False, 1))
        answer = self.answer("PUT", "/foo", "value=2")
        self.assertEqual((writer.pieces, writer.ended, self.member.applier.v2.hub.count), ([answer.body], True, 0))
        self.answer("PUT", "/foo", "value=3")
        self.assertEqual(len(writer.pieces), 1)

    def test_an_event_of_the_past(self) -> None:
        """A long poll that starts in the past gets its event at once, after the headers."""
        for value in range(3):
            self.answer("PUT", "/foo", f"value={value}")
        writer, cancel = self.watch("/foo?wait=true&waitIndex=3")
        self.assertIsNone(cancel)
        self.assertEqual((json.loads(writer.pieces[0])["node"]["value"], writer.ended), ("1", True))
        self.assertIn((b"X-Etcd-Index", b"4"), writer.begun[0].pairs)

    def test_a_forgotten_event(self) -> None:
        """A watch from an index that has left the history is refused."""
        for value in range(1001):
            self.answer("PUT", "/foo", f"value={value}")
        answer = self.answer("GET", "/foo?wait=true&waitIndex=2")
        self.assertEqual((answer.status, json.loads(answer.body)["errorCode"]), (400, 401))
        self.assertIn((b"X-Etcd-Index", b"1002"), answer.fields.pairs)

    def test_a_stream(self) -> None:
        """A stream gets all events, past ones first, until the client disconnects."""
        self.answer("PUT", "/d/a", "value=1")
        writer, cancel = self.watch("/d?wait=true&stream=true&recursive=true&waitIndex=1")
        for value in ("2", "3"):
            self.answer("PUT", "/d/a", f"value={value}")
        self.assertEqual([json.loads(piece)["node"]["value"] for piece in writer.pieces], ["1", "2", "3"])
        self.assertFalse(writer.ended)
        cancel()
        self.answer("PUT", "/d/a", "value=4")
        self.assertEqual((len(writer.pieces), writer.ended, self.member.applier.v2.hub.count), (3, False, 0))

    def test_a_client_that_goes_frees_its_watcher(self) -> None:
        """The watcher is removed as soon as the client disconnects."""
        _, cancel = self.watch("/foo?wait=true")
        self.assertEqual(self.member.applier.v2.hub.count, 1)
        cancel()
        self.assertEqual(self.member.applier.v2.hub.count, 0)
        cancel()

    def test_a_client_that_reads_slowly(self) -> None:
        """A slow client gets its events later from the history, however many other keys change meanwhile."""
        writer, _ = self.watch("/foo?wait=true&stream=true")
        writer.writable = False
        for value in range(CAPACITY + 1):
            self.answer("PUT", "/bar", f"value={value}")
        for value in range(3):
            self.answer("PUT", "/foo", f"value={value}")
        self.assertEqual(writer.pieces, [])
        assert writer.on_writable is not None
        writer.on_writable()  # but another response uses the room
        self.assertEqual(writer.pieces, [])
        writer.writable = True
        writer.on_writable()
        self.assertIsNone(writer.on_writable)
        self.answer("PUT", "/foo", "value=3")
        self.assertEqual([json.loads(piece)["node"]["value"] for piece in writer.pieces], [*"0123"])
        self.assertFalse(writer.ended)

    def test_a_client_that_does_not_read(self) -> None:
        """A stream ends when the history has lost an event that the client has not read."""
        writer, _ = self.watch("/foo?wait=true&stream=true")
        writer.writable = False
        for value in range(CAPACITY):
            self.answer("PUT", "/foo", f"value={value}")
        self.assertFalse(writer.ended)
        self.answer("PUT", "/foo", "value=last")
        self.assertEqual((writer.pieces, writer.ended, self.member.applier.v2.hub.count), ([], True, 0))
        assert writer.on_writable is not None
        writer.on_writable()
        self.assertEqual(writer.pieces, [])

    def test_a_stream_that_missed_events_ends(self) -> None:
        """A stream ends if it has missed events, for example because a later store has replaced this one."""
        writer, _ = self.watch("/foo?wait=true&stream=true")
        (watcher,) = next(iter(self.member.applier.v2.hub._watchers.values()))
        watcher.listener.lost()
        self.assertEqual((writer.ended, self.member.applier.v2.hub.count), (True, 0))

    def test_an_event_is_encoded_once_for_all(self) -> None:
        """An event is encoded once for all watchers."""
        for body in ("value=1", "value=2&ttl=9"):
            writers = [self.watch("/foo?wait=true")[0] for _ in range(3)]
            self.answer("PUT", "/foo", body)
            self.assertEqual(len({id(writer.pieces[0]) for writer in writers}), 1)

    def test_a_later_watcher_gets_the_same_ttl(self) -> None:
        """An event from the history has the TTL that its first watcher got."""
        index = self.member.applier.v2.index + 1
        first, _ = self.watch("/foo?wait=true")
        self.answer("PUT", "/foo", "value=1&ttl=9")
        self.answer("PUT", "/bar", "value=1")
        self.member.clock.advance(3)
        later, _ = self.watch(f"/foo?wait=true&waitIndex={index}")
        self.assertEqual(later.pieces, first.pieces)


class Named:
    """An endpoint that records the paths of its requests."""

    def __init__(self) -> None:
        self.paths: list[str] = []

    async def answer(self, request: V2Request) -> CompleteResponse:
        self.paths.append(request.path)
        return CompleteResponse(200, NO_FIELDS, b"")


class SiteTests(SynchronousTestCase):
    def test_each_path_has_its_endpoint(self) -> None:
        """Paths lead to the same endpoints as in etcd. All others get Go's 404."""
        others = {name: Named() for name in ("members", "machines", "stats", "auth")}
        site = V2Site(InstantLog().endpoint(Clock().seconds), {name: each.answer for name, each in others.items()})
        writer = RecordingWriter()
        served = {
            "members": ["/v2/members", "/v2/members/", "/v2/members/leader"],
            "machines": ["/v2/machines"],
            "stats": ["/v2/stats/self", "/v2/stats/leader", "/v2/stats/store"],
            "auth": ["/v2/auth/enable", "/v2/auth/users", "/v2/auth/users/x", "/v2/auth/roles/"],
        }
        nowhere = [
            "/v2",
            "/v2/",
            "/v2/keysfoo",
            "/v2/machines/",
            "/v2/stats",
            "/v2/stats/self/",
            "/v2/auth",
            "/v2/nope",
        ]
        for path in (*(path for paths in served.values() for path in paths), *nowhere):
            site.serve(V2Request("GET", path, "", (), b"", PEER), writer)
        self.assertEqual({name: each.paths for name, each in others.items()}, served)
        refused = [answer.body for answer in writer.answers if answer.status == 404]
        self.assertEqual(refused, [b"404 page not found\n"] * len(nowhere))
        for path in ("/v2/keys", "/v2/keys/", "/v2/keys/a\nb"):
            site.serve(V2Request("GET", path, "", (), b"", PEER), writer)
        self.assertEqual([answer.status for answer in writer.answers[-3:]], [200, 200, 404])
        self.assertIn(b"errorCode", writer.answers[-1].body)

    def test_without_endpoints_there_are_only_keys(self) -> None:
        """The paths of endpoints that this site does not have get status 404."""
        writer = RecordingWriter()
        V2Site(InstantLog().endpoint(Clock().seconds)).serve(V2Request("GET", "/v2/members", "", (), b"", PEER), writer)
        self.assertEqual(writer.answers[0].status, 404)
