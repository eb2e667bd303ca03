"""Bursts on one connection: requests wait at the client, responses wait to be built, and small calls get past both."""

from functools import partial
from itertools import product
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import LATER, PUT, WATCH, H2Client, framed, put_bytes
from twistedkv.errors import Code, KeyNotFoundError, RequestTimeoutError, TooManyRequestsError
from twistedkv.pb.methods import CAMPAIGN
from twistedkv.protocols.grpc.connection import (
    CHECK_S,
    LASTING_CHECKS,
    STALLED_CHECKS,
    THROTTLED_S,
    UNUSED_CREDIT_CHECKS,
)
from twistedkv.protocols.http2.limits import CALL_BYTES, SMALL_BYTES, HTTP2Limits
from twistedkv.protocols.rpc import MethodTable, ServerMethod

LARGE = 30_000
LIMITS = HTTP2Limits(
    request_bytes=50_000,
    read_response_bytes=100_000,
    write_response_bytes=100_000,
    connection_window_bytes=100_000,
    held_bytes=300_000,
    unsent_bytes=400_000,
)


class BurstCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.client = H2Client(LIMITS)
        self.calls = self.client.service.calls

    def burst(self, count: int = 20) -> list[int]:
        """Send large requests that the test must answer."""
        streams = [self.client.send(LATER, bytes(LARGE)) for _ in range(count)]
        self.client.pump()
        return streams

    def answer_all(self) -> None:
        while open_calls := [call for call in self.calls if not call.done and call.head.path == LATER]:
            for call in open_calls:
                call.reply(b"")
            self.client.pump()

    def wait(self, checks: int) -> None:
        for _ in range(checks):
            self.client.now_s += CHECK_S
            self.client.server.expire(self.client.now_s)
            self.client.pump()

    def statuses(self, streams: list[int]) -> set[tuple[int, str]]:
        return {self.client.answers[each].status for each in streams}


class RequestTests(BurstCase):
    def test_requests_wait_at_the_client(self) -> None:
        streams = self.burst()
        self.assertLess(len(self.calls), 5)
        self.answer_all()
        self.assertEqual(self.statuses(streams), {(0, "")})

    def test_requests_of_one_frame_count(self) -> None:
        for _ in range(50):
            self.client.send(LATER, bytes(10_000))
            self.client.pump()
        self.assertEqual(len(self.calls), 6)

    def test_small_calls_and_streams_do_not_wait(self) -> None:
        """This stream has used more of its window than is left after the window was lowered."""
        renewals = self.client.open(WATCH)
        self.client.send_body(renewals, 200 * framed(b"renew"))
        self.burst()
        self.client.send_body(renewals, 10_000 * framed(b"renew"))
        self.assertEqual(self.client.request(PUT, put_bytes()).status, (0, ""))
        self.assertEqual(len(self.client.service.messages), 10_200)

    def test_a_medium_request_gets_past_large_ones(self) -> None:
        self.burst()
        medium = self.client.send(PUT, put_bytes(value=bytes(2 * SMALL_BYTES)))
        self.client.pump()
        for _ in range(4):
            next(call for call in self.calls if not call.done).reply(b"")
            self.client.pump()
        self.assertEqual(self.statuses([medium]), {(0, "")})

    def test_the_window_is_raised_after_the_burst(self) -> None:
        self.burst()
        self.answer_all()
        settings = self.client.h2.remote_settings
        self.assertEqual(settings.initial_window_size, SMALL_BYTES)
        self.client.now_s += THROTTLED_S
        self.client.request(PUT, put_bytes())
        self.assertEqual(settings.initial_window_size, LIMITS.stream_window_bytes)
        self.assertFalse(self.client.server.is_sharing)

    def test_requests_that_never_complete_lose_their_turn(self) -> None:
        """Behind a proxy, they may be another client's."""
        for _ in range(2):
            self.client.send_body(self.client.open(PUT), framed(bytes(LARGE))[:-1])
        self.client.pump()
        self.burst(1)
        self.wait(UNUSED_CREDIT_CHECKS - 1)
        self.assertEqual(self.calls, [])
        self.wait(1)
        self.assertEqual(len(self.calls), 1)

    def test_a_proxy_that_keeps_the_order_of_frames(self) -> None:
        """As with HAProxy, a stream without credit blocks all others. The requests exceed ``held_bytes``."""
        client, body = self.client, framed(bytes(LARGE))
        streams = [client.open(LATER) for _ in range(20)]
        checks = 0
        for start, stream_id in product(range(0, len(body), 3000), streams):
            piece = body[start : start + 3000]
            while client.h2.local_flow_control_window(stream_id) < len(piece):
                self.wait(1)
                checks += 1
                self.assertLessEqual(checks, UNUSED_CREDIT_CHECKS)
            client.h2.send_data(stream_id, piece, end_stream=start + 3000 >= len(body))
            client.pump()
        self.assertEqual((checks, len(self.calls)), (UNUSED_CREDIT_CHECKS, 20))

    def test_requests_for_locks_do_not_count(self) -> None:
        table = MethodTable([ServerMethod(CAMPAIGN, self.calls.append)])
        self.client = H2Client(LIMITS, table=table)
        for _ in range(20):
            self.client.send(CAMPAIGN.path, bytes(LARGE))
        self.client.pump()
        self.assertEqual(len(self.calls), 20)

    def test_only_received_data_counts_for_the_port(self) -> None:
        for _ in range(60):
            self.client.send_body(self.client.open(PUT), framed(bytes(LARGE))[:1000])
        self.client.pump()
        self.assertEqual(self.client.server.held_bytes, 60_000)

    def test_calls_that_last_lose_their_turn(self) -> None:
        self.burst()
        begun = len(self.calls)
        self.wait(LASTING_CHECKS - 1)
        self.assertEqual(len(self.calls), begun)
        self.wait(1)
        self.assertGreater(len(self.calls), begun)

    def test_without_a_quorum_all_fail_with_the_first(self) -> None:
        streams = self.burst()
        self.wait(STALLED_CHECKS)
        for call in self.calls:
            call.fail(RequestTimeoutError())
        self.client.pump()
        self.assertEqual(self.statuses(streams), {(Code.UNAVAILABLE, RequestTimeoutError.text)})

    def test_other_failures_concern_one_call(self) -> None:
        """So does a timeout while other calls succeed."""
        streams = self.burst()
        self.wait(STALLED_CHECKS)
        self.calls[0].fail(KeyNotFoundError())
        self.calls[1].fail(RequestTimeoutError())
        self.client.pump()
        self.answer_all()
        self.assertEqual(self.statuses(streams[2:]), {(0, "")})

    def test_shed(self) -> None:
        """The newest calls that have not begun are refused, but not a stream of small messages."""
        streams = self.burst()
        renewals = self.client.open(WATCH)
        self.client.pump()
        self.client.server.shed(1, "open_requests")
        self.client.send_body(renewals, framed(b"renew"))
        self.client.pump()
        self.answer_all()
        self.assertEqual(self.statuses(streams[:-1]), {(0, "")})
        self.assertEqual(self.statuses(streams[-1:]), {(TooManyRequestsError.code, TooManyRequestsError.text)})
        self.assertEqual(self.client.service.messages, [b"renew"])

    def test_calls_beyond_the_limit_are_refused(self) -> None:
        self.client.server.limit_calls(10 * CALL_BYTES)
        streams = [self.client.send(LATER, b"") for _ in range(12)]
        self.client.pump()
        self.answer_all()
        self.assertEqual(self.statuses(streams[:10]), {(0, "")})
        self.assertEqual(self.statuses(streams[10:]), {(TooManyRequestsError.code, TooManyRequestsError.text)})

    def test_watch_streams_leave_room_for_other_calls(self) -> None:
        self.client.server.limit_calls(16 * CALL_BYTES)
        watches = [self.client.open(WATCH) for _ in range(16)]
        other = self.client.send(LATER, b"")
        self.client.pump()
        self.answer_all()
        self.assertEqual(self.statuses(watches[14:]), {(TooManyRequestsError.code, TooManyRequestsError.text)})
        self.assertEqual(self.statuses([other]), {(0, "")})


class ResponseTests(BurstCase):
    def read(self, count: int, size_bytes: int) -> list[int]:
        streams = [self.client.send(LATER, b"") for _ in range(count)]
        self.client.pump()
        for call in self.calls[-count:]:
            call.when_room(size_bytes, partial(call.reply, bytes(size_bytes)))
        return streams

    def test_responses_wait_to_be_built(self) -> None:
        """Also those that fit into the client's window, and so leave no stream behind."""
        for size_bytes in (2_000, 20_000):
            self.setUp()
            self.client.h2.increment_flow_control_window(1 << 30)
            streams = self.read(200, size_bytes)
            self.assertEqual(sum(call.done for call in self.calls), LIMITS.read_response_bytes // size_bytes)
            self.client.pump()
            self.assertEqual(self.statuses(streams), {(0, "")})

    def test_a_stream_that_is_not_read_takes_no_room(self) -> None:
        self.client.h2.increment_flow_control_window(1 << 30)
        self.client.auto_ack = False
        self.client.open(WATCH)
        self.client.pump()
        self.calls[0].send(bytes(2 * LIMITS.unsent_bytes))
        streams = self.read(20, 20_000)
        self.client.pump()
        self.assertEqual(self.statuses(streams), {(0, "")})

    def test_a_small_response_goes_first(self) -> None:
        self.client.auto_ack = False
        self.read(20, 20_000)
        self.client.pump()
        small = self.client.send(PUT, put_bytes())
        self.client.pump()
        self.client.h2.increment_flow_control_window(100)
        self.client.pump()
        self.assertEqual(self.statuses([small]), {(0, "")})

    def test_reads_do_not_wait_for_writes(self) -> None:
        """Without a quorum, the writes fail together."""
        writes = [self.client.send(LATER, b"") for _ in range(20)]
        self.client.pump()
        for call in self.calls:
            call.when_room(20_000, lambda: None, is_write=True)
        reads = self.read(20, 20_000)
        self.client.pump()
        self.assertEqual(self.statuses(reads), {(0, "")})
        self.wait(STALLED_CHECKS)
        for call in self.calls[:5]:
            call.fail(RequestTimeoutError())
        self.client.pump()
        self.assertEqual(self.statuses(writes), {(Code.UNAVAILABLE, RequestTimeoutError.text)})

    def test_a_cancelled_response_is_not_built(self) -> None:
        streams = self.read(20, 20_000)
        self.calls[-1].when_room(20_000, self.fail)
        self.client.h2.reset_stream(streams[-1])
        self.client.pump()
        self.assertEqual(self.client.service.cancelled, self.calls[-1:])
        self.assertEqual(self.statuses(streams[:-1]), {(0, "")})


class RandomBurstTests(SynchronousTestCase):
    """Calls of mixed sizes, with interleaved frames, a delay in both directions, and cancellations."""

    def test_every_call_ends_within_the_limits(self) -> None:
        for seed in range(25):
            with self.subTest(seed=seed):
                self.run_burst(Random(seed))

    def run_burst(self, random: Random) -> None:
        client = H2Client(LIMITS)
        h2, server, calls = client.h2, client.server, client.service.calls
        left, bodies, sizes, cancelled = 80, {}, {}, set()
        to_server = to_client = b""
        asked = 0
        # Before the limit, on their way when it is reached, and with credit; the last of each may exceed its limit.
        most_held = 2 * (LIMITS.request_bytes + LARGE) + LIMITS.connection_window_bytes
        for _ in range(100_000):
            unanswered = [each for each in sizes if each not in cancelled and not self.has_ended(client, each)]
            if not (left or unanswered):
                break
            action = random.random()
            if action < 0.3 and left:
                left -= 1
                stream_id = client.open(LATER)
                bodies[stream_id] = framed(bytes(random.choice((0, 1019, 1020, 1025, 5_000, 17_000, LARGE))))
                sizes[stream_id] = random.choice((0, 2_000, 20_000, LARGE))
            elif action < 0.31 and unanswered:
                cancelled.add(stream_id := random.choice(unanswered))
                bodies.pop(stream_id, None)
                h2.reset_stream(stream_id)
            elif action < 0.7:
                for stream_id in random.sample(list(bodies), len(bodies)):
                    body = bodies.pop(stream_id)
                    size = min(random.randrange(9, 16_384), h2.local_flow_control_window(stream_id))
                    if size > 0:
                        h2.send_data(stream_id, body[:size], end_stream=size >= len(body))
                    if size < len(body):
                        bodies[stream_id] = body[max(size, 0) :]
            elif action < 0.8:
                to_server += h2.data_to_send()
                cut = random.randrange(60_000)
                server.receive(to_server[:cut], client.now_s)
                to_server = to_server[cut:]
            elif action < 0.9:
                to_client += server.take_output()
                cut = random.randrange(60_000)
                client.take(to_client[:cut])
                to_client = to_client[cut:]
            else:
                for call in calls[asked : asked + 3]:
                    asked += 1
                    call.when_room(
                        sizes[call.stream_id], partial(call.reply, bytes(sizes[call.stream_id])), random.random() < 0.5
                    )
            client.now_s += 0.01
            begun_bytes = sum(len(call.message) for call in calls if not call.done)
            self.assertLessEqual(server.held_bytes + begun_bytes, most_held + (SMALL_BYTES + 5) * len(server.streams))
            self.assertLessEqual(server.flow.unsent_bytes, 3 * LIMITS.read_response_bytes)
        self.assertEqual((left, unanswered, client.goaway), (0, [], None))
        for stream_id in sizes.keys() - cancelled:
            answer = client.answers[stream_id]
            self.assertEqual((answer.status, answer.messages), ((0, ""), [bytes(sizes[stream_id])]))
        server.receive(to_server, client.now_s)
        client.take(to_client)
        client.pump()
        self.assertEqual((server.request_bytes, server.flow.unsent_bytes, client.service.failures), (0, 0, []))

    def has_ended(self, client: H2Client, stream_id: int) -> bool:
        return stream_id in client.answers and client.answers[stream_id].ended
