"""Long polls."""

from tests.support.members.membercase import started
from tests.support.members.rest import Connection, RestCase
from tests.support.members.services import ME
from twistedkv.api.rest.watching import polls
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.core import readmemory
from twistedkv.server.watch import hub

ABSENT = '"0"'


class PollTests(RestCase):
    def poll(self, target: str, tag: str = ABSENT, wait: str = "30s") -> Connection:
        """Begin a poll that has to wait."""
        connection = self.connect()
        self.assertIsNone(connection.send("GET", f"{target}?wait={wait}", f"If-None-Match: {tag}"))
        return connection

    def assert_nothing_waits(self) -> None:
        self.assertEqual((self.member.hub.watch_bytes, self.member.store.subscriber), (0, None))

    def test_key(self) -> None:
        """A poll sees the creation, a change and the deletion of its key, and nothing else."""
        tag = self.get("/kv/a").etag
        for method, value, status in (("PUT", b"1", 200), ("PUT", b"2", 200), ("DELETE", b"", 404)):
            waiting = self.poll("/kv/a", tag)
            self.put("/kv/a/b")
            self.assertIsNone(waiting.response())
            self.http(method, "/kv/a", body=value)
            response = waiting.response()
            self.assertEqual((response.status, response.body), (status, self.get("/kv/a").body))
            tag = response.etag
        self.assert_nothing_waits()

    def test_other_conditions(self) -> None:
        """Without one, nothing waits. A list waits while it has the tag, and * for the key to go, as for a lock."""
        self.assertEqual(self.get("/kv/a?wait=9").status, 404)
        self.poll("/kv/b", f'"1", {self.put("/kv/b").etag}')
        waiting = self.poll("/kv/a")
        self.put("/kv/a?ttl=5", b"1")
        self.assertEqual((waiting.response().body, self.get("/kv/a?wait=9").body), (b"1", b"1"))
        waiting = self.poll("/kv/a", "*")
        self.put("/kv/a?ttl=5", b"2")
        self.assertIsNone(waiting.response())
        self.pass_time(6)
        self.assertEqual(waiting.response().status, 404)

    def test_time_is_up(self) -> None:
        """Each poll ends at its own time, also if it was woken in vain."""
        tag = self.put("/kv/a").etag
        first, absent = self.poll("/kv/a", tag, "2s"), self.poll("/kv/b", ABSENT, "2")
        self.pass_time(1)
        second = self.poll("/kv/a", tag, "2s")
        self.member.begin("Put", pb.PutRequest(key=b"b"))
        self.member.begin("DeleteRange", pb.DeleteRangeRequest(key=b"b"))
        self.pass_time(0.9)
        self.assertEqual([each.response() for each in (first, absent)], [None, None])
        self.pass_time(0.2)
        self.assertEqual([each.response().status for each in (first, absent)], [304, 304])
        self.assertIsNone(second.response())
        self.pass_time(1)
        self.assertEqual(second.response().etag, tag)
        self.assert_nothing_waits()

    def test_change_between_polls(self) -> None:
        """A deletion is seen even after a compaction, which by itself wakes nobody."""
        self.put("/kv/d/1")
        self.put("/kv/d/2")
        tag = self.get("/kv/d/").etag
        self.http("DELETE", "/kv/d/1")
        self.put("/kv/other")
        self.member.answer("Compact", pb.CompactionRequest(revision=5))
        changed = self.get("/kv/d/?wait=30s", f"If-None-Match: {tag}")
        self.assertEqual([each["key"] for each in changed.json["keys"]], ["d/2"])
        waiting = self.poll("/kv/d/", changed.etag)
        self.member.answer("Compact", pb.CompactionRequest(revision=int(self.put("/kv/other").etag.strip('"'))))
        self.assertIsNone(waiting.response())
        self.put("/kv/d/e/1")
        self.assertEqual(waiting.response().json["folders"], [{"prefix": "d/e/"}])

    def test_change_during_the_read(self) -> None:
        """A change that comes while the value is fetched from the database is not missed."""
        self.start(value_cache_bytes="1")
        tag = self.put("/kv/a", b"1").etag
        self.pass_time(2)
        self.member.station.worker.held = True
        waiting = self.poll("/kv/a", tag)
        self.put("/kv/a", b"2")
        self.member.station.worker.release()
        self.assertEqual(waiting.response().body, b"2")

    def test_repeated_reads_do_not_wait_for_each_other(self) -> None:
        """A poll that has to read again and again does not wait for the memory of its own earlier reads."""
        self.patch(readmemory, "CONNECTION_BYTES", 1)
        self.start(value_cache_bytes="1")
        tag = self.put("/kv/a", b"1").etag
        self.pass_time(2)
        worker = self.member.station.worker
        worker.held = True
        waiting = self.poll("/kv/a", tag)
        self.put("/kv/a", b"2" * 10_000)
        self.pass_time(2)
        worker.release()
        self.pass_time(1)
        self.assertEqual(waiting.response().body, b"2" * 10_000)

    def test_equal_polls_share_a_read(self) -> None:
        """Equal polls share a read, even if the first has disconnected.

        Polls above a client's share need a second read.
        """
        tag = self.put("/kv/a").etag
        gone, *waiting = (self.poll("/kv/a", tag) for _ in range(250))
        gone.close()
        reads = self.member.applier.executor.counts.ranges
        self.put("/kv/a", b"new")
        self.assertEqual({each.response().body for each in waiting}, {b"new"})
        self.assertEqual(self.member.applier.executor.counts.ranges, reads + 2)
        self.assert_nothing_waits()

    def test_many_polls_of_one_client_delay_no_other(self) -> None:
        """A client's poll is answered before most of those that another client began earlier, equal or not."""
        self.patch(polls, "MAX_SHARED_POLLS", 2)
        self.patch(polls, "_MAX_READS", 2)
        slicer = self.member.rest.polls.slicer
        for number, targets in enumerate((["/kv/0"] * 200, [f"/kv/1/{each}" for each in range(200)])):
            busy, quiet = [self.poll(target) for target in targets], self.connect("quiet")
            self.assertIsNone(quiet.send("GET", f"{targets[-1]}?wait=30s", f"If-None-Match: {ABSENT}"))
            self.patch(slicer, "budget_s", 0)
            self.patch(slicer, "pause_s", 0.001)
            self.patch(slicer, "size", slicer.size._replace(items=50))
            for target in dict.fromkeys(targets):
                self.member.begin("Put", pb.PutRequest(key=target.removeprefix("/kv/").encode(), value=b"new"))
            for _ in range(20):
                self.member.clock.advance(0.001)
            self.assertTrue(quiet.transport.value(), number)
            self.assertLess(sum(bool(each.transport.value()) for each in busy), 100, number)
            self.patch(slicer, "pause_s", 0)
            self.pass_time(1)
            self.assertEqual({each.response().body for each in (*busy, quiet)}, {b"new"})
        self.assert_nothing_waits()

    def test_few_read_at_a_time(self) -> None:
        """Only a few polls read at a time, or one answer of a slow quorum would let thousands continue in one turn."""
        self.patch(polls, "_MAX_READS", 2)
        self.start(started(ME), started(0xB), started(0xC))
        waiting = [self.poll(f"/kv/{number}", wait="200ms") for number in range(5)]
        self.member.peers.silent = True
        self.pass_time(0.4)
        self.assertEqual(self.member.member.requests.reads.count, 2)
        self.member.confirm()
        self.assertEqual([each.response().status for each in waiting], [304] * 5)

    def test_limit(self) -> None:
        """A client that disconnects frees its place."""
        waiting = self.poll("/kv/a")
        self.patch(hub, "MAX_WATCH_BYTES", self.member.hub.watch_bytes)
        self.assert_problem(self.get("/kv/b?wait=9", f"If-None-Match: {ABSENT}"), 429, "too-many-requests")
        waiting.close()
        self.assert_nothing_waits()
        self.poll("/kv/b")

    def test_lost_leader(self) -> None:
        """A poll survives an election. Without a leader it ends, and never claims that nothing has changed."""
        self.start(started(ME), started(0xB), started(0xC))
        long = self.poll("/kv/a", ABSENT)
        self.member.lose_leader()
        self.pass_time(0.5)
        self.member.lead()
        self.pass_time(5)
        self.assertIsNone(long.response())
        short = self.poll("/kv/a", ABSENT, "1s")
        self.member.lose_leader()
        self.pass_time(1.1)
        self.assert_problem(short.response(), 503, "unavailable")
        self.pass_time(2)
        self.assert_problem(long.response(), 503, "unavailable")

    def test_stop(self) -> None:
        """A member that stops answers its polls, and lets no new one wait."""
        waiting = self.poll("/kv/a")
        self.member.rest.end_polls()
        for response in (waiting.response(), self.get("/kv/a?wait=9", f"If-None-Match: {ABSENT}")):
            self.assert_problem(response, 503, "unavailable")
        self.assert_nothing_waits()
