"""Single keys: names, values, conditions, the past, and errors."""

import re
from datetime import UTC, datetime
from urllib.parse import quote

from tests.support.compiled import needs_plain_build
from tests.support.measurement.worstcases import requests_with_long_runs
from tests.support.members.membercase import started
from tests.support.members.rest import RestCase
from tests.support.members.services import ME
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.httpserver import REFUSAL_DELAY_S


class ValueTests(RestCase):
    def stored(self) -> dict[bytes, bytes]:
        everything = self.member.answer("Range", pb.RangeRequest(key=b"\0", range_end=b"\0"))
        return {each.key: each.value for each in everything.kvs}

    def test_life_of_a_key(self) -> None:
        """Statuses and header fields say what has happened, and gRPC sees the same key."""
        self.assert_problem(self.get("/kv/a"), 404, "not-found")
        created, replaced = self.put("/kv/a", b"1"), self.put("/kv/a", b"x=1&y")
        self.assertEqual([(each.status, each.etag) for each in (created, replaced)], [(201, '"2"'), (200, '"3"')])
        self.assertEqual(self.stored(), {b"a": b"x=1&y"})
        self.put("/kv/other")
        read = self.get("/kv/a")
        numbers = [read.headers[f"kv-{name}"] for name in ("revision", "mod-revision", "create-revision", "version")]
        self.assertEqual((read.body, read.etag, numbers), (b"x=1&y", '"3"', ["4", "3", "2", "2"]))
        self.assertEqual(self.http("HEAD", "/kv/a"), read._replace(body=b""))
        deleted = self.http("DELETE", "/kv/a")
        self.assertEqual((deleted.status, deleted.headers["kv-revision"]), (204, "5"))
        self.assert_problem(self.http("DELETE", "/kv/a"), 404, "not-found")

    def test_one_of_a_batch_creates(self) -> None:
        """Of puts that are applied together, only the first is told that it has created the key."""
        connections = [self.connect() for _ in range(3)]
        for each in connections:
            each.begin("PUT", "/kv/a")
        self.assertEqual([each.response().status for each in connections], [201, 200, 200])

    def test_names(self) -> None:
        """A path is decoded once, and never cleaned."""
        names = {
            "/kv//a": b"/a",
            "/kv/a//b": b"a//b",
            "/kv/../a": b"../a",
            "/kv/.": b".",
            "/kv/a%2F": b"a/",
            "/kv/a+b%20%3F%2520": b"a+b ?%20",
            "/kv/\xc3\xa4": "ä".encode(),
            "/kv?key=a+b%2B/": b"a b+/",
            f"/kv?key={quote(bytes(range(256)))}": bytes(range(256)),
        }
        for target, key in names.items():
            self.assertEqual(self.put(target, key).status, 201, target)
            self.assertEqual(self.get(f"/kv/{quote(key, safe='')}").body, key)
        self.assertEqual(self.stored(), {key: key for key in names.values()})

    def test_values_are_never_run(self) -> None:
        """Whatever was written, it is text or bytes, which no browser sniffs, and no cache keeps without asking."""
        for value, kind in ((b"<script>", "text/plain; charset=utf-8"), (b"\xff<html>", "application/octet-stream")):
            self.put("/kv/a.html", value, "Content-Type: text/html")
            read = self.get("/kv/a.html")
            self.assertEqual((read.body, read.headers["content-type"]), (value, kind))
            self.assertEqual(read.headers["x-content-type-options"], "nosniff")
            self.assertIn("no-cache", read.headers["cache-control"])

    def test_past(self) -> None:
        """A revision or a moment gives the value of that time."""
        self.pass_time(2)
        self.put("/kv/a", b"old")
        self.pass_time(2)
        then = datetime.fromtimestamp(int(self.member.member.host.wall_s()), UTC)
        self.pass_time(3)
        self.put("/kv/a", b"new")
        self.pass_time(1)
        moments = (f"{then:%Y-%m-%dT%H:%M:%S}{zone}" for zone in ("Z", "", "+00:00", "%2B00:00"))
        for query in ("rev=2", "at=4s", f"at={then.timestamp():.0f}", *(f"at={each}" for each in moments)):
            read = self.get(f"/kv/a?{query}")
            self.assertEqual((read.body, read.headers.get("kv-revision")), (b"old", "2"), query)
        self.assertEqual(self.get("/kv/a?rev=1").status, 404)
        self.assert_problem(self.get("/kv/a?rev=4"), 409, "future-revision")
        self.assert_problem(self.get("/kv/a?at=9999-01-01"), 409, "future-revision")
        self.member.answer("Compact", pb.CompactionRequest(revision=3))
        self.assert_problem(self.get("/kv/a?rev=2"), 410, "compacted")
        self.assert_problem(self.get("/kv/a?at=4s"), 410, "compacted")


class MissTests(RestCase):
    def test_leading_slash(self) -> None:
        """A miss names the path of the key that begins with a slash. The text is ASCII, so no client misreads it."""
        self.put("/kv//config/%C3%BC", b"1")
        for target in ("/kv/config/%C3%BC", "/kv/config/%C3%BC?rev=2"):
            miss = self.get(target)
            self.assertIn("/kv//config/%C3%BC", miss.json["detail"])
            self.assertIn("config/ü", miss.json["detail"])
            self.assertTrue(miss.body.isascii())
        self.assertNotIn("/kv/", self.get("/kv//other").json["detail"])


class ConditionTests(RestCase):
    def test_changes(self) -> None:
        """RFC 9110 §13.1, for a key at revision {0}, and for one that does not exist."""
        cases = {  # whether the condition holds for each of the two
            'If-Match: "{0}"': (True, False),
            "If-Match: {0}": (True, False),
            'If-Match: "1", "{0}"': (True, False),
            'If-Match: "1"\r\nIf-Match: "{0}"': (True, False),
            "If-Match: *": (True, False),
            'If-None-Match: "*"': (False, True),
            "If-None-Match: '*'": (False, True),
            'If-Match: W/"{0}"': (True, False),
            'If-Match: "0{0}"': (False, False),
            'If-Match: "0"': (False, True),
            'If-Match: "0", "{0}"': (True, True),
            'If-Match: "0", *': (True, True),
            'If-Match: "1", *': (True, False),
            'If-Match: "1"': (False, False),
            f'If-Match: "{"9" * 30}"': (False, False),
            "If-Match: ": (False, False),
            'If-Match: ""': (False, False),
            "If-None-Match: *": (False, True),
            'If-None-Match: "x", W/"{0}"': (False, True),
            'If-None-Match: "0", "1"': (True, True),
            'If-Match: *\r\nIf-None-Match: "{0}"': (False, False),
        }
        requests = (("PUT", "", 200, 201), ("PUT", "?ttl=9", 200, 201), ("DELETE", "", 204, 404))
        for header, (if_present, if_absent) in cases.items():
            for method, query, when_present, when_absent in requests:
                self.http("DELETE", "/kv/absent")
                revision = self.put("/kv/a").headers["kv-revision"]
                for key, holds, status in (("a", if_present, when_present), ("absent", if_absent, when_absent)):
                    before = self.member.store.revision
                    response = self.http(method, f"/kv/{key}{query}", header.format(revision))
                    self.assertEqual(response.status, status if holds else 412, (header, method, query, key))
                    self.assertEqual(self.member.store.revision, before + (response.status < 300))

    def test_one_of_two_creates(self) -> None:
        """The tag of a 404 works like any other."""
        tag = self.get("/kv/a").etag
        connections = self.connect(), self.connect()
        for each in connections:
            each.begin("PUT", "/kv/a", f"If-Match: {tag}")
        self.assertEqual([each.response().status for each in connections], [201, 412])

    def test_one_of_two_wins(self) -> None:
        """The loser learns the current tag."""
        tag = self.put("/kv/a").etag
        first, second = self.connect(), self.connect()
        for each in (first, second):
            each.begin("PUT", "/kv/a", f"If-Match: {tag}")
        won, lost = first.response(), second.response()
        self.assert_problem(lost, 412, "precondition-failed")
        self.assertEqual((won.status, lost.etag), (200, won.etag))

    def test_large_put_with_a_failed_condition_keeps_its_connection(self) -> None:
        """A large PUT whose condition fails is answered at once, and keeps its connection."""
        lost = self.put("/kv/a", bytes(100_000), "If-Match: *")
        self.assertEqual((lost.status, lost.headers.get("connection")), (412, None))

    def test_reads(self) -> None:
        """Conditions apply only to a key that exists."""
        self.put("/kv/a", b"1")
        statuses = {'If-None-Match: W/"2"': 304, "If-None-Match: *": 304, 'If-None-Match: "1"': 200}
        statuses |= {'If-Match: "2"': 200, 'If-Match: "1"': 412, 'If-None-Match: "0"': 200}
        for header, status in statuses.items():
            self.assertEqual((self.get("/kv/a", header).status, self.get("/kv/b", header).status), (status, 404))


class RefusalTests(RestCase):
    def test_suggested_durations_are_accepted(self) -> None:
        """Each example in the error for an invalid duration is a valid value of that parameter."""
        self.put("/kv/a")
        for method, target in (("GET", "/kv/a?wait="), ("PUT", "/kv/a?ttl=")):
            examples = re.findall(r"\b[0-9]+[smh]\b", self.http(method, f"{target}true").body.decode())
            self.assertTrue(examples)
            for example in examples:
                self.assertLess(self.http(method, target + example).status, 300, example)

    def test_malformed(self) -> None:
        """Nothing is guessed, and nothing changes."""
        self.put("/kv/a/b")
        targets = {
            "GET": "/kv /kv?key= /kv/a?key=b /kv/a?recursive /kv/a?Rev=1 /kv/a?rev=0 /kv/a?rev=-1 /kv/a?rev=1&rev=1 "
            "/kv/a?at= /kv/a?at=%FF /kv/a?wait=soon /kv/a?wait=2h /kv/100% /kv?key=%z "
            "/kv/a/?limit=10001 /kv/a/?recursive=maybe /kv/a?ttl=1 /openapi.json?a",
            "PUT": "/kv/a?ttl=0 /kv/a?ttl= /kv/a?ttl=-1 /kv/a?ttl=1y /kv/a?ttl=9000000001 /kv/a?rev=1 /kv/a?value=1",
            "DELETE": "/kv/a/ /kv/ /kv/a/?recursive=false /kv/a?recursive /kv/?recursive&prefix=",
        }
        for method, texts in targets.items():
            for target in texts.split():
                response = self.http(method, target)
                self.assertEqual(response.status, 400, target)
                self.assert_problem(response, 400, "invalid-request")
        for header in ('If-Match: "1', 'If-Match: "1" "2"', f"If-Match: {'1,' * 40}", "Content-Range: bytes 0-0/2"):
            self.assert_problem(self.put("/kv/a", b"1", header), 400, "invalid-request")
        for query in ("rev=1&at=1s", "rev=1&wait=1", "wait=1&at=1s"):
            self.assert_problem(self.get(f"/kv/a?{query}"), 422, "contradictory")
        self.assert_problem(self.put("/kv/a", b"1", "Content-Encoding: gzip"), 415, "unsupported-encoding")
        self.assertEqual(self.member.store.revision, 2)

    def test_long_runs(self) -> None:
        """Header fields and parameters that repeat one character are handled like short ones."""
        statuses = [self.get(*request).status for request in requests_with_long_runs()]
        self.assertEqual(statuses, [400, 404, 404, 403, 400, 400])

    def test_methods(self) -> None:
        """The refusal and OPTIONS name the methods of the path."""
        for method, target, allowed in (
            ("POST", "/kv/a", "GET, HEAD, PUT, DELETE, OPTIONS"),
            ("PUT", "/kv/a/", "GET, HEAD, DELETE, OPTIONS"),
            ("GET", "/txn", "POST, OPTIONS"),
        ):
            response = self.http(method, target)
            self.assert_problem(response, 405, "method-not-allowed")
            self.assertEqual({response.headers["allow"], self.http("OPTIONS", target).headers["allow"]}, {allowed})

    def test_too_large(self) -> None:
        """The limit is that of gRPC, whether the body alone exceeds it or not."""
        self.start(max_request_bytes="100KiB")
        self.assertEqual(self.put("/kv/a", bytes(99 << 10)).status, 201)
        for size in (100 << 10, 200 << 10):
            connection = self.connect()
            connection.send("PUT", "/kv/a", body=bytes(size))
            self.pass_time(REFUSAL_DELAY_S + 0.1)
            self.assert_problem(connection.response(), 413, "too-large")

    def test_no_space(self) -> None:
        self.member.answer("Alarm", pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=ME, alarm=pb.NOSPACE))
        for target in ("/kv/a", "/kv/a?ttl=5"):
            self.assert_problem(self.put(target), 507, "no-space")

    def test_no_leader(self) -> None:
        """Each request is refused at once, and may be repeated."""
        self.start(started(ME), started(0xB), started(0xC))
        self.member.lose_leader()
        for method, target in (("GET", "/kv/a"), ("GET", "/kv/?wait=9"), ("PUT", "/kv/a"), ("DELETE", "/kv/a")):
            response = self.http(method, target)
            self.assert_problem(response, 503, "unavailable")
            self.assertEqual(response.headers["retry-after"], "1")

    def test_unknown_outcome(self) -> None:
        """A change that has timed out may still be made, unlike one that was refused."""
        self.start(started(ME), started(0xB), started(0xC))
        self.member.peers.silent = True
        connection = self.connect()
        self.assertIsNone(connection.send("PUT", "/kv/a"))
        self.pass_time(10)
        self.assert_problem(connection.response(), 503, "outcome-unknown")

    def test_change_is_made_although_the_client_disconnects(self) -> None:
        """The change of a client that disconnects is still made and audited."""
        connection = self.connect("ann")
        connection.begin("PUT", "/kv/a?ttl=9", body=b"1")
        connection.close()
        self.member.turn()
        self.assertEqual(self.get("/kv/a").body, b"1")
        last = self.member.audited[-1]
        self.assertEqual((last["certificate"], last["keys"], last["changed"]), ("ann", ["a"], True))

    @needs_plain_build
    def test_bug(self) -> None:
        """An unexpected error is logged, and its text is not shown."""
        self.patch(self.member.applier.executor, "get", lambda request: {}["secret"])
        response = self.get("/kv/a")
        self.assert_problem(response, 500, "internal-error")
        self.assertNotIn(b"secret", response.body)
        self.assertNotIsInstance(self.member.logged.pop(), KVError)
