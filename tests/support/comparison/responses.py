"""Compares the responses of twistedkv with those of etcd 3.5 and 3.7, for random requests and for special cases."""

from collections.abc import Callable, Sequence
from random import Random

from tests.support.clients.v3 import CallResult, GatewayClient
from tests.support.comparison.allowed import differing
from tests.support.comparison.differential import (
    COMPARED,
    COMPARED_HEADERS,
    DifferentialRun,
    HashingProcess,
    ServerSide,
    Side,
    http_parts,
)
from tests.support.comparison.operations import EntryPoint, Step
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import ServerProcess
from tests.support.storage.requests import Request, Requests, next_page
from twistedkv.pb import rpc_pb2 as pb

# What the random requests leave out, or seldom have.
_REQUESTS = (
    pb.RangeRequest(key=b"a", sort_order=7),
    pb.StatusRequest(),
    pb.AuthStatusRequest(),
    pb.AuthEnableRequest(),
    pb.TxnRequest(
        success=[
            pb.RequestOp(request_range=pb.RangeRequest(key=b"a", revision=1 << 62)),
            pb.RequestOp(request_put=pb.PutRequest(key=b"a", lease=99)),
        ]
    ),
    pb.LeaseGrantRequest(ID=7, TTL=3600),
    pb.PutRequest(key=b"leased", lease=7),
    pb.RangeRequest(key=b"leased", keys_only=True),
    pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"leased", keys_only=True))]),
    pb.LeaseRevokeRequest(ID=7),
)
_PUT = "/etcdserverpb.KV/Put"
# A known field of another wire type is not among these: etcd's generated code refuses it, the protobuf library keeps it
# as an unknown field, as the protobuf specification allows.
_BAD_GRPC = (
    *((path, b"") for path in ("/nope.Service/X", "/etcdserverpb.KV/Nope", "/nope", "/", "/a/b/c")),
    *((_PUT, garbage) for garbage in (b"\xff\xff", b"\x0a\x05ab", b"\x00\x01", b"\x0c", b"\x0f")),
    *((_PUT, b"\x0a\x01a" + tail) for tail in (b"\xa0\x1f\x01", b"\x20\x02", b"\x18" + b"\xff" * 10 + b"\x01")),
    ("/etcdserverpb.KV/Txn", b"\x12\x04\x12\x02\x0a\x09"),
    *((_PUT, pb.PutRequest(key=b"a", value=bytes(size)).SerializeToString()) for size in (1_600_000, 2 << 20)),
    (_PUT, pb.PutRequest(key=b"a", value=bytes(1_500_000)).SerializeToString()),
    (_PUT, b""),
)
_BAD_BODIES = (
    *(b"", b"{}", b"{", b"nope", b"[]", b'"x"', b'{"key":"a"}', b'{"key":1}', b'{"key":"YQ==","lease":"x"}'),
    *(b'{"key":"YQ==","lease":1.5}', b'{"key":"YQ==","prev_kv":"x"}', b'{"key":"YQ=="} trailing', b"\xff"),
    *(b'{"key":"YQ==","value":"' + b"eHh4" * (size // 3) + b'"}' for size in (1_600_000, 2_400_000)),
)
_BAD_HTTP = (
    *(("POST", "/v3/kv/put", body) for body in _BAD_BODIES),
    ("POST", "/v3/kv/range", b'{"rangeEnd":"AA==","key":"enp6","unknown":[1]}'),
    ("POST", "/v3beta/kv/range", b'{"key":"enp6"}'),
    ("POST", "/v3/kv/range?x=1", b'{"key":"enp6"}'),
    ("GET", "/v3/kv/range", None),
    *(("GET", path, None) for path in ("/health", "/health?serializable=true", "/livez?verbose", "/livez/nope")),
    *(("GET", f"/readyz{rest}", None) for rest in ("", "/data_corruption?verbose", "?exclude=nope", "/nope")),
    ("GET", "/version", None),
)


class ResponseCase(ServerCase):
    """Sends the same requests to each server."""

    def start_all(self, plaintext: bool) -> tuple[list[ServerProcess], DifferentialRun]:
        """Start the servers, ours last."""
        servers = self.start(*COMPARED, HashingProcess, options=("--unsafe-no-fsync",), plaintext=plaintext)
        *references, subject = (ServerSide(server) for server in servers)
        for side in (*references, subject):
            self.addCleanup(side.close)
        return servers, DifferentialRun(
            dict(zip((kind.version for kind in COMPARED), references, strict=True)), subject
        )

    def compare(self, seed: int, steps: int, paged_ranges: int) -> None:
        """Check on new servers that the responses differ only as allowed, and that all allowed differences occur."""
        servers, run = self.start_all(plaintext=seed % 3 == 0)
        for difference in run.send_random(seed, steps):
            self.fail(difference)
        for entry_point in EntryPoint:
            for request in _REQUESTS:
                self.send(run, lambda _, entry_point=entry_point, request=request: Step(entry_point, request))
        self.send_with_alarm(run)
        self.turn_pages(run, paged_ranges)
        self.send_bad_grpc(servers)
        self.send_bad_http(servers, run)
        self.assertEqual(run.outdated(), [], "remove them from tests/support/comparison/allowed.py")
        for server in servers:
            server.kill9()

    def send(self, run: DifferentialRun, make: Callable[[Side], Step]) -> CallResult:
        """Send a request, and fail if there is a difference."""
        reply, differences = run.send_each(make)
        self.assertEqual([str(each) for each in differences], [])
        return reply

    def send_with_alarm(self, run: DifferentialRun) -> None:
        """With the alarm NOSPACE, writes that need space are refused, and everything else works."""
        activate, deactivate = pb.AlarmRequest.ACTIVATE, pb.AlarmRequest.DEACTIVATE
        script: Sequence[Callable[[int], Request]] = (
            lambda _: pb.PutRequest(key=b"a", value=b"1"),
            lambda member: pb.AlarmRequest(action=activate, memberID=member, alarm=pb.NOSPACE),
            lambda _: pb.AlarmRequest(),
            lambda _: pb.PutRequest(key=b"a", value=b"2"),
            lambda _: pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"b"))]),
            lambda _: pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]),
            lambda _: pb.RangeRequest(key=b"a"),
            lambda _: pb.DeleteRangeRequest(key=b"a"),
            lambda _: pb.DefragmentRequest(),
            lambda _: pb.AlarmRequest(action=deactivate, memberID=7, alarm=pb.NOSPACE),
            lambda _: pb.PutRequest(key=b"a", value=b"3"),
            lambda member: pb.AlarmRequest(action=deactivate, memberID=member, alarm=pb.NOSPACE),
            lambda _: pb.AlarmRequest(),
            lambda _: pb.PutRequest(key=b"a", value=b"4"),
            lambda _: pb.HashKVRequest(),
        )
        for make in script:
            self.send(run, lambda side, make=make: Step(EntryPoint.GRPC, make(side.member_id)))

    def turn_pages(self, run: DifferentialRun, ranges: int) -> None:
        """Send ranges with a limit, and the pages after them, while the keys change."""
        dice = Random(1)
        requests = Requests(dice)

        def send(request: Request) -> CallResult:
            reply = self.send(run, lambda _: Step(EntryPoint.GRPC, request))
            if reply.message is not None:
                requests.revision = reply.message.header.revision
            return reply

        def write() -> None:
            key = b"k%02d" % dice.randrange(60)
            if dice.random() < 0.3:
                send(pb.DeleteRangeRequest(key=key))
            else:
                send(pb.PutRequest(key=key, value=key * dice.randrange(100)))

        write()
        first = requests.revision
        for _ in range(150):
            write()
        for _ in range(ranges):
            request = requests.range()
            request.key, request.range_end = dice.choice(((b"k", b"l"), (b"k", b"\0"), (b"k10", b"k50")))
            request.limit = dice.choice((1, 7, 20, 60))
            request.revision = dice.choice((0, dice.randrange(first, requests.revision)))
            for _ in range(10):
                page = send(request).message
                if not isinstance(page, pb.RangeResponse) or not page.more:
                    break
                request = next_page(request, page)
                write()

    def send_bad_grpc(self, servers: Sequence[ServerProcess]) -> None:
        """Unknown methods, garbage and oversized messages get etcd's status code and message."""
        *references, subject = (self.client(server) for server in servers)
        for path, request in _BAD_GRPC:
            found = _without_parser(subject.call_raw(path, request))
            for client in references:
                self.assertEqual(found, _without_parser(client.call_raw(path, request)), f"{path} {request[:20]!r}")

    def send_bad_http(self, servers: Sequence[ServerProcess], run: DifferentialRun) -> None:
        """Bad requests over HTTP get etcd's status, headers and body; for malformed JSON, the text is our own."""
        *references, subject = (GatewayClient(server) for server in servers)
        for verb, path, body in _BAD_HTTP:
            text = f"{verb} {path} {(body or b'')[:60]!r}"
            found = _http_parts(subject, verb, path, body)
            for comparison, client in zip(run.comparisons.values(), references, strict=True):
                expected = _http_parts(client, verb, path, body)
                wrong = comparison.unexpected(text, differing(expected, found))
                self.assertEqual(wrong, set(), f"{text}:\n  expected {expected}\n  found    {found}")
        for client in (*references, subject):
            client.close()


def _without_parser(answer: tuple[int, str, bytes | None]) -> tuple[int, str]:
    """The status without the details that etcd's generated Go code adds to parser errors."""
    code, text, _ = answer
    prefix = "grpc: error unmarshalling request: "
    return code, prefix if text.startswith(prefix) else text


def _http_parts(client: GatewayClient, verb: str, path: str, body: bytes | None) -> dict[str, object]:
    """The parts of the response, without our own text about malformed JSON."""
    status, headers, answer = client.call_raw(verb, path, body)
    parts = dict(http_parts(status, {name: headers[name] for name in COMPARED_HEADERS if name in headers}, answer))
    if status == 400 and not str(parts["message"]).startswith("etcdserver: "):
        parts |= {name: "about malformed JSON" for name in ("error", "message") if name in parts}
    return parts
