"""Server-sent events."""

from tests.support.members.membercase import started
from tests.support.members.rest import STREAM, STREAM_TYPE, Connection, Event, RestCase, parse_events
from tests.support.members.services import ME
from twistedkv.api.rest.watching import events
from twistedkv.api.rest.watching.streams import HEARTBEAT_S
from twistedkv.pb import kv_pb2 as kv
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.slices import SliceSize, at_once


def summary(found: list[Event]) -> list[tuple[str, str, str | None]]:
    return [(each.id, each.name, each.data and each.data.get("key")) for each in found]


class StreamTests(RestCase):
    def stream(self, target: str, *headers: str) -> Connection:
        """Open a stream, and read its first event."""
        connection = self.connect()
        head = connection.send("GET", target, STREAM, *headers)
        self.assertEqual((head.status, head.headers["content-type"]), (200, STREAM_TYPE))
        return connection

    def write_together(self, *keys: str, value: bytes = b"") -> None:
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key.encode(), value=value)) for key in keys]
        self.member.answer("Txn", pb.TxnRequest(success=puts))

    def test_events(self) -> None:
        """A value cannot forge an event. The first event has an ID before anything changes."""
        self.put("/kv/d/old")
        directory, key = self.stream("/kv/d/"), self.stream("/kv/d/a")
        forged = "\r\n\nevent: delete\ndata: {}\n\n"
        self.put("/kv/d/a", forged.encode())
        self.put("/kv/d/e/b")
        self.put("/kv/other")
        self.http("DELETE", "/kv/d/a")
        found = directory.events()
        expected = [("2", "ready", None), ("3", "put", "d/a"), ("4", "put", "d/e/b"), ("6", "delete", "d/a")]
        self.assertEqual((summary(found), found[1].data["value"]), (expected, forged))
        self.assertEqual(key.events(), [found[0], found[1], found[3]])
        directory.close()
        key.close()
        self.assertEqual(self.member.hub.streams, 0)

    def test_resume(self) -> None:
        """Each ID gives exactly the later events, also inside a revision that comes in fragments."""
        self.start(max_request_bytes="200KiB")
        self.patch(self.member.hub.delivery.encoder, "_fragment_bytes", 50_000)
        self.write_together("a", "b", "c", "d", "e", value=b"x" * 20_000)
        self.write_together("f", "g")
        whole = self.stream("/kv/?rev=1").events()
        self.assertEqual([each.id for each in whole], ["1", "2.1", "2.2", "2.3", "2.4", "2", "3.1", "3"])
        for number, each in enumerate(whole):
            ready, *rest = self.stream("/kv/?rev=1", f"Last-Event-ID: {each.id}").events()
            self.assertEqual((ready.id, rest), (each.id, whole[number + 1 :]))

    def test_compaction(self) -> None:
        """The stream says so and ends, with an ID from which the next one works. So does one from the future."""
        for _ in range(3):
            self.put("/kv/a")
        self.member.answer("Compact", pb.CompactionRequest(revision=4))
        late = self.stream("/kv/a", "Last-Event-ID: 2")
        (from_future,) = parse_events(self.get("/kv/a", STREAM, "Last-Event-ID: 99").body)
        for last in (late.events()[-1], from_future):
            self.assertEqual((last.id, last.name, last.data["code"]), ("4", "compacted", "compacted"))
        self.assertEqual((late.has_ended, self.member.hub.streams), (True, 0))
        self.assertEqual(late.send("GET", "/kv/a").status, 200)

    def test_quiet_stream_gets_heartbeats(self) -> None:
        """A stream without changes gets heartbeats, whose ID keeps up with the store's revision."""
        quiet = self.stream("/kv/a")
        quiet.events()
        self.put("/kv/other")
        self.pass_time(HEARTBEAT_S + 0.1)
        self.assertEqual(quiet.events(), [Event("2", "", None)])

    def test_client_does_not_read(self) -> None:
        """Little is kept for it, and it gets everything when it reads again."""
        slow = self.stream("/kv/")
        slow.events()
        slow.protocol.pauseProducing()
        for number in range(20):
            self.put(f"/kv/{number}", b"x" * 100_000)
        self.assertLess(slow.protocol.unsent_bytes, 300_000)
        slow.protocol.resumeProducing()
        self.assertEqual([each.data["key"] for each in slow.events()], [str(number) for number in range(20)])

    def test_large_value_is_encoded_once(self) -> None:
        """The encoded text of a large value is shared by all streams."""
        streams = [self.stream("/kv/") for _ in range(5)]
        encoded, text_of = [], events._text_of
        self.patch(events, "_text_of", lambda *arguments: encoded.append(1) or text_of(*arguments))
        self.put("/kv/a", b"x" * 1_200_000)
        self.assertEqual([len(each.events()[-1].data["value"]) for each in streams], [1_200_000] * 5)
        self.assertEqual(encoded, [1])

    def test_large_revision_in_slices(self) -> None:
        """No step parses more than a slice of a response."""
        deletions = [kv.Event(type=kv.Event.DELETE, kv=kv.KeyValue(key=b"%d" % n, mod_revision=5)) for n in range(999)]
        message = pb.WatchResponse(events=deletions).SerializeToString()
        steps = events.encode([message[:7], message[7:]], events.EncodingState(), SliceSize(items=10, bytes=1000))
        self.assertGreater(sum(1 for _ in steps), 30)
        encoded = at_once(
            events.encode([message[:7], message[7:]], events.EncodingState(), SliceSize(items=10, bytes=1000))
        )
        self.assertEqual(
            [each.id for each in parse_events(b"".join(encoded.parts))], [*(f"5.{n}" for n in range(1, 999)), "5"]
        )

    def test_no_leader(self) -> None:
        """The stream ends. A browser that resumes gets no status at which it would give up."""
        self.start(started(ME), started(0xB), started(0xC))
        stream = self.stream("/kv/")
        self.member.lose_leader()
        self.pass_time(3.1)
        resumed = self.get("/kv/", STREAM, "Last-Event-ID: 1")
        ends = (stream.events()[-1], *parse_events(resumed.body))
        expected = [("", "problem", 503), ("1", "problem", 503)]
        self.assertEqual([(each.id, each.name, each.data["status"]) for each in ends], expected)
        self.assertEqual((stream.has_ended, resumed.status), (True, 200))
        self.assert_problem(self.get("/kv/", STREAM), 503, "unavailable")

    def test_refusals(self) -> None:
        self.assert_problem(self.get("/kv/", STREAM, "Last-Event-ID: x"), 400, "invalid-request")
        self.assert_problem(self.get("/kv/?wait=1", STREAM), 400, "invalid-request")
        self.assert_problem(self.get("/kv/?rev=9", STREAM), 409, "future-revision")
        self.assertEqual(self.http("HEAD", "/kv/", STREAM).headers["content-type"], STREAM_TYPE)
        for others in (";q=0, */*", ",text/plain", "; q=0.5, application/json"):
            self.assertEqual(self.get("/kv/", f"{STREAM}{others}").headers["content-type"], "application/json")
        head = self.http("HEAD", "/kv/", "Accept: */*, text/plain;q=0.9, Text/Event-Stream")
        self.assertEqual(head.headers["content-type"], STREAM_TYPE)
        self.assertEqual(self.member.hub.streams, 0)


class TextTests(RestCase):
    def test_line_breaks_of_unicode(self) -> None:
        """A client that splits the stream with ``str.splitlines`` gets whole events."""
        stream = self.connect()
        stream.send("GET", "/kv/", STREAM)
        text = "Zürich ✅\x85\u2028\u2029\x1c\x0b"
        self.put("/kv/a%E2%80%A8b", text.encode())
        data = stream.events()[-1].data
        self.assertEqual((data["key"], data["value"]), ("a\u2028b", text))
