"""What is fuzzed: each target reads any bytes, and may only refuse them with the errors that its callers expect."""

import io
import re
from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple
from zlib import crc32

from google.protobuf.message import DecodeError, Message
from hypothesis import strategies as st

from tests.support.measurement.cputime import cpu_seconds
from tests.support.members.peernet import CLUSTER, Network
from tests.support.members.rest import STREAM, Connection, RestMember
from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.grpcpeers import PUT, WATCH, H2Client, framed, put_bytes
from tests.support.protocols.httpfakes import PEER, FakeTransport, Wire, request
from tests.support.storage.etcdfiles import META, buckets, written
from twistedkv.agent.http.consul.catalog.filters import Subject, parse_filter
from twistedkv.agent.http.consul.catalog.records import EncodedElement
from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.keys.operations import Draft, parse_operations
from twistedkv.agent.http.consul.keys.table import KeyTable, StoredKey
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.registration.definitions import ServiceDefinition
from twistedkv.agent.http.consul.sessions.definitions import Session
from twistedkv.agent.nodes import Node
from twistedkv.api.http.jsonpb import from_json, to_json
from twistedkv.client.discovery.instances import Instance
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.urls import MemberURL
from twistedkv.files.environment import parse_environment
from twistedkv.gocompat.durations import parse_duration_s
from twistedkv.gocompat.jsonparse import JSONError
from twistedkv.gocompat.sizes import parse_bytes
from twistedkv.keyspace.consulkeys import SESSIONS
from twistedkv.keyspace.formats import FORMATS
from twistedkv.keyspace.parsing import RecordError
from twistedkv.keyspace.records import ImportSource
from twistedkv.keyspace.timeparse import parse_time, time_text
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.certificates_pb2 import Invitation
from twistedkv.protocols.http1.bodies import LAST_CHUNK, InvalidDataError, chunk
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.peer.identity import PeerIdentity
from twistedkv.protocols.peer.msgappv2 import AppendDecoder, AppendEncoder, MessageDecoder, MessageEncoder, StreamKind
from twistedkv.raft.messages import Entry, HardState, MessageType, SnapshotMeta
from twistedkv.raft.messages import Message as RaftMessage
from twistedkv.raft.messages import Snapshot as RaftSnapshot
from twistedkv.raft.wire import EntryEncoder, encode_message
from twistedkv.scheduling.slices import at_once
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.etcdfiles.reader import SnapshotReader
from twistedkv.storage.wal.format import (
    APPEND,
    ENTRY,
    RecordType,
    SegmentName,
    WALError,
    WALRecovery,
    encode_prologue,
    encode_record,
    encode_segment_header,
    encode_snapshot,
)

_TXN: Final = pb.TxnRequest(
    compare=[pb.Compare(key=b"k", target=pb.Compare.VERSION, version=1)],
    success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"v", prev_kv=True))],
    failure=[pb.RequestOp(request_txn=pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))]))],
)
_REQUESTS: Final[Sequence[Message]] = (
    pb.RangeRequest(key=b"a", range_end=b"b", limit=5, revision=1, sort_target=2, sort_order=1, max_mod_revision=7),
    pb.PutRequest(key=b"k", value=b"v", lease=7, prev_kv=True),
    pb.DeleteRangeRequest(key=b"k", range_end=b"\0", prev_kv=True),
    _TXN,
    pb.CompactionRequest(revision=1, physical=True),
    pb.LeaseGrantRequest(TTL=5, ID=7),
    pb.LeaseRevokeRequest(ID=7),
    pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k", start_revision=1, filters=[0], fragment=True)),
)


class FuzzTarget(NamedTuple):
    """One reader of bytes.

    Attributes:
        seeds: valid inputs.
        run: reads an input. It raises only what nobody expects.
    """

    seeds: Callable[[], Sequence[bytes]]
    run: Callable[[bytes], None]


# --- HTTP/2 frames ---------------------------------------------------------------------------------------------------


def _frame_seeds() -> list[bytes]:
    client = H2Client()
    sent = []
    client.send(PUT, put_bytes())
    sent.append(client.h2.data_to_send())
    client.send_body(client.open(WATCH, token="x" * 50), framed(b"hello"))
    sent.append(client.h2.data_to_send())
    client.h2.reset_stream(3)
    client.h2.ping(bytes(8))
    client.h2.increment_flow_control_window(1000)
    sent.append(client.h2.data_to_send())
    split = frames.frame(frames.HEADERS, 0, 1, b"\x82") + frames.frame(frames.CONTINUATION, frames.END_HEADERS, 1)
    return [*sent, b"".join(sent), split]


def _read_frames(data: bytes) -> None:
    client = H2Client()
    client.server.receive(data[: len(data) // 2], 1.0)
    client.server.take_output()
    client.server.receive(data[len(data) // 2 :], 2.0)
    client.server.take_output()
    client.server.lost()
    for error, _ in client.service.failures:
        raise error


# --- requests of gRPC and of the gateway -----------------------------------------------------------------------------


def _call_seeds() -> list[bytes]:
    """A request for each method; an empty one if :data:`_REQUESTS` has none of its type."""
    member = ServingMember()
    member.stop()
    encoded = {type(each): each.SerializeToString() for each in _REQUESTS}
    return [bytes([number]) + encoded.get(each.request, b"") for number, each in enumerate(member.methods.values())]


def _call(data: bytes) -> None:
    """The first byte chooses the method."""
    member = ServingMember()
    try:
        method = list(member.methods.values())[data[0] % len(member.methods) if data else 0]
        call = RecordedCall(method, data[1:])
        with suppress(DecodeError):  # the connection answers it
            call.run()
            if call.on_message is not None:
                call.on_message(data[1:])
        member.clock.advance(1)
    finally:
        member.stop()


def _json_seeds() -> list[bytes]:
    return [bytes([number]) + to_json(each) for number, each in enumerate(_REQUESTS)]


def _read_json(data: bytes) -> None:
    """The first byte chooses the type. What was read can be written, and reads the same again."""
    kind = type(_REQUESTS[data[0] % len(_REQUESTS) if data else 0])
    try:
        message = from_json(data[1:], kind)
    except JSONError:
        return
    if from_json(to_json(message), kind) != message:
        raise AssertionError(f"{message!r} is read differently after it was written")


# --- HTTP/1.1 and the v2 API -----------------------------------------------------------------------------------------

_METHODS: Final = ("PUT", "POST", "GET", "DELETE", "PATCH")
_FORM: Final = "Content-Type: application/x-www-form-urlencoded"


def _form_seeds() -> list[bytes]:
    forms = (
        b"value=bar&ttl=5&prevValue=x%20y",
        b"dir=true&prevExist=false",
        b"recursive=true&sorted=true&quorum=true&wait=true&waitIndex=1",
        b"refresh=true&ttl=&prevIndex=3;value=%zz",
    )
    return [bytes([number]) + form for number in range(len(_METHODS)) for form in forms]


def _read_form(data: bytes) -> None:
    """The first byte chooses the method. The rest is the body, and then also the query."""
    method = _METHODS[data[0] % len(_METHODS) if data else 0]
    query = "".join(chr(byte) if 32 < byte < 127 else f"%{byte:02x}" for byte in data[1:])
    wire = Wire()
    wire.send(request("/v2/keys/a", data[1:], method, _FORM))
    wire.send(request(f"/v2/keys/b?{query}", b"", method))
    if not wire.transport.disconnecting:
        wire.lose()
    for error, _ in wire.failures:
        raise error


def _read_http(data: bytes) -> None:
    wire = Wire()
    wire.send(data[: len(data) // 2])
    wire.send(data[len(data) // 2 :])
    if not wire.transport.disconnecting:
        wire.lose()
    for error, _ in wire.failures:
        raise error


def _http_seeds() -> list[bytes]:
    chunked = (
        request("/v2/keys/a", b"", "PUT", _FORM, "Transfer-Encoding: chunked") + b"6\r\nvalue=\r\n0\r\nA: b\r\n\r\n"
    )
    upgrade = (
        "Connection: Upgrade",
        "Upgrade: websocket",
        "Sec-WebSocket-Version: 13",
        f"Sec-WebSocket-Key: {'x' * 22}==",
    )
    return [
        request("/v3/kv/put", b'{"key":"YQ==","value":"YQ=="}'),
        request("/health", b"", "GET", "Expect: 100-continue") * 2,
        request("/v3/watch", b"", "GET", *upgrade) + b"\x81\x82\0\0\0\0{}",
        chunked,
    ]


# --- streams from peers ----------------------------------------------------------------------------------------------

_ENTRIES: Final = tuple(Entry(3, index, b"data") for index in range(5, 8))
_APPEND: Final = RaftMessage(MessageType.APPEND, 1, 2, 3, 3, 4, _ENTRIES, 4)


def _peer_seeds() -> list[bytes]:
    appends, messages = AppendEncoder(), MessageEncoder()
    next_append = RaftMessage(MessageType.APPEND, 1, 2, 3, 3, 7, (Entry(3, 8, b"more"),), 7)
    beat = RaftMessage(MessageType.HEARTBEAT, 1, 2, 3)
    return [
        appends.encode(_APPEND) + appends.encode(next_append) + appends.alive,
        messages.encode(beat) + messages.encode(_APPEND),
    ]


def _read_peer(data: bytes) -> None:
    for decoder in (AppendDecoder(1, 2), MessageDecoder()):
        with suppress(InvalidDataError):
            for start in range(0, len(data), 50):
                list(decoder.feed(data[start : start + 50]))


def _peer_port_seeds() -> list[bytes]:
    identity, url = PeerIdentity(2, CLUSTER, "3.5.1", ("http://x",)), MemberURL("http", "x", 1)
    message = RaftMessage(MessageType.SNAPSHOT, 1, 2, 3, snapshot=RaftSnapshot(SnapshotMeta(7, 3), b"{}"))
    return [
        identity.post_request(encode_message(RaftMessage(MessageType.APPEND, 1, 2, 3), EntryEncoder()), url) * 2,
        identity.snapshot_request(url, 0) + chunk(MessageEncoder().encode(message)) + chunk(b"data") + LAST_CHUNK,
        identity.stream_request(StreamKind.APPENDS, 1, url),
        identity.plain_request("GET", "/members/hashkv", b"{}", (), url),
    ]


def _read_peer_port(data: bytes) -> None:
    """The input comes from a peer, in two pieces."""
    peers = Network().add(1)
    peers.set_peer(2, ["http://127.0.0.1:2"])
    connection = peers.accept(PEER)
    transport = FakeTransport()
    connection.makeConnection(transport)
    connection.dataReceived(data[: len(data) // 2])
    connection.dataReceived(data[len(data) // 2 :])
    connection.connectionLost()


# --- files -----------------------------------------------------------------------------------------------------------

_SEGMENT: Final = SegmentName(0, 1)
_NONCE: Final = bytes(8)


def _segment(*records: tuple[RecordType, bytes]) -> bytes:
    """A segment with valid checksums."""
    seed = chain = crc32(_NONCE)
    prologue = (RecordType.PROLOGUE, encode_prologue(b"meta", SnapshotMeta(), HardState(1, 1, 0)))
    parts = [encode_segment_header(_SEGMENT, _NONCE, 0)]
    for kind, payload in (prologue, *records):
        record, chain = encode_record(kind, payload, seed, chain)
        parts.append(record)
    return b"".join(parts)


def _log_seeds() -> list[bytes]:
    entries = b"".join(ENTRY.pack(each.term, each.index - 4, 0, len(each.data)) + each.data for each in _ENTRIES)
    append = APPEND.pack(3, 1, 2, len(_ENTRIES)) + entries
    return [
        append,
        encode_snapshot(META),
        _segment((RecordType.APPEND, append), (RecordType.SNAPSHOT, encode_snapshot(META))),
    ]


def _read_wal(data: bytes) -> None:
    """The input as a whole segment, and as records whose checksums are valid."""
    for segment in (data, _segment((RecordType.APPEND, data)), _segment((RecordType.SNAPSHOT, data))):
        recovery = WALRecovery(keyring=None)
        with suppress(WALError):
            recovery.read(_SEGMENT, segment, True)
            recovery.finish()


def _read_snapshot(data: bytes) -> None:
    with suppress(SnapshotCorruptError):
        at_once(SnapshotReader(data, META, b"").examine())


def _import_seeds() -> list[bytes]:
    return [
        b'[{"key": "a", "value": 1.10, "lease": 7},\n{"key_base64": "/w==", "value_base64": ""}]',
        b'{"header": {"revision": 2}, "kvs": [{"key": "YQ==", "mod_revision": 2, "value": "MjU="}], "count": 1}',
        b'[{"Key": "a/", "Flags": 0, "Value": null}, {"key": "a/b", "flags": 0, "value": "MjU="}]',
        b'{"a": "\\u00fc", "/b": {"c": [1, true]}}',
        b"- key: a\n  value: !!binary |\n    /w==\n- {key: b, flags: 0, value: MjU=}\n",
        b"a: &a {x: 1, y: [p]}\nb:\n  <<: *a\n  z: 'q'\nc: >\n  d\n",
        b"# note\nexport A=x y # note\nB='$A'\nC=\"1\\n2\"\n",
        b'[a] ; note\nb = "c\\"" # note\nd\ne: \'f\'\n[g]\n  h = 1\\\n  \\u00fc\n',
        "A=1\r\n".encode("utf-16"),
    ]


def _read_import(data: bytes) -> None:
    for options in ({"nested": "keys"}, {"nested": "values"}, *({"format": name} for name in FORMATS)):
        with suppress(RecordError):
            source = ImportSource(**options)
            list(source.renamed(source.entries(io.BytesIO(data), lambda text: None)))


# --- command lines ---------------------------------------------------------------------------------------------------

_NOW: Final = datetime(2026, 12, 17, 14, 30, tzinfo=UTC)


def _time_seeds() -> list[bytes]:
    times = ("1 hour ago", "2 days 3h 1.5m", "yesterday 14:00", "9:05:07 UTC", "2026-12-17T14:00:05.25+05:30")
    return [each.encode() for each in times]


def _read_time(data: bytes) -> None:
    """A time that is accepted is not in the future, and can be printed."""
    try:
        time = parse_time(data.decode("utf-8", "surrogateescape"), _NOW)
    except ValueError:
        return
    if time > _NOW or not time_text(time):
        raise AssertionError(f"{data!r} means {time}")


def _read_units(data: bytes) -> None:
    """A size or a duration that is accepted is not negative."""
    for parse in (parse_bytes, parse_duration_s):
        try:
            amount = parse(data.decode("utf-8", "surrogateescape"))
        except ValueError:
            continue
        if amount < 0:
            raise AssertionError(f"{data!r} means {amount}")


def _token_seeds() -> list[bytes]:
    invitation = Invitation(name="b", is_member=True, endpoints=["https://a:1"], pins=[bytes(32)], secret=bytes(32))
    text = InvitationToken(invitation).text.removeprefix("tkv1")
    return [invitation.SerializeToString(), f"{text[:60]}\r\n{text[60:]} --replica\n".encode()]


def _read_token(data: bytes) -> None:
    """The input as the text after the prefix, and as content whose checksum is valid."""
    for text in (data, urlsafe_b64encode(data + crc32(data).to_bytes(4, "big"))):
        with suppress(ValueError):
            InvitationToken.read(f"twistedkv --join tkv1{text.decode('utf-8', 'surrogateescape')}")


def _read_environment(data: bytes) -> None:
    with suppress(ValueError):
        parse_environment(data)


# --- the HTTP API ----------------------------------------------------------------------------------------------------


def _rest_seeds() -> list[bytes]:
    txn = b'{"if":[{"key":"a","version":1,"operator":"<"}],"then":[{"op":"put","key":"a","value_base64":"/w=="}]}'
    return [
        request("/kv/a%2Fb?ttl=1m30s", b"v", "PUT", 'If-None-Match: W/"1", "", 2', "Authorization: Basic YTpi"),
        request("/kv?key=a+b&at=2026-12-17T14:00:05+01:00", b"", "GET", "If-Match: *", "Origin: http://x"),
        request("/kv/a/?prefix=%FF&recursive=true&limit=5&start=b&rev=1&wait=0.5s", b"", "GET"),
        request("/kv/?at=90m", b"", "GET", STREAM, "Last-Event-ID: 1.2"),
        request("/kv/a/?recursive", b"", "DELETE", 'If-Match: "0-0"'),
        request("/txn", txn),
    ]


def _read_rest(data: bytes) -> None:
    """The length of the body is corrected, so that a damaged body is parsed."""
    head, separator, body = data.partition(b"\r\n\r\n")
    head = re.sub(rb"Content-Length: \d+", b"Content-Length: %d" % len(body), head)
    member = RestMember()
    try:
        connection = Connection(member)
        connection.protocol.dataReceived(head + separator + body)
        member.clock.advance(1)
        connection.close()
    finally:
        member.stop()


# --- values of keys --------------------------------------------------------------------------------------------------


def _instance_seeds() -> list[bytes]:
    ours = Instance("web", "[::1]:80", ["v2"], _NOW).encoded()
    return [ours, b'{"addr": "a.example:1", "Metadata": {}}', b"10.0.0.5:8080", b"https://u@a.example./b?c", b"fe80::1"]


def _read_instance(data: bytes) -> None:
    """The input as a value, and as the name of a service. What is accepted reads the same after it was written."""
    for key, value in ((b"services/web/1", data), (b"services/" + data + b"/1", b"a:1")):
        try:
            instance = Instance.parse(key, value)
        except ValueError:
            continue
        if Instance.parse(key, instance.encoded()) != instance:
            raise AssertionError(f"{instance!r} is read differently after it was written")


# --- service definitions of Consul's API -----------------------------------------------------------------------------

_DEFINITION: Final = b"""{"ID": "a", "Name": "Web", "Address": "fd00::1", "Port": 80, "Tags": ["v2"],
"Meta": {"a": "b"}, "Weights": {"Passing": 2}, "TaggedAddresses": {"http": {"Address": "http://a", "Port": 1}},
"Check": {"TTL": "5s"}, "Checks": [{"HTTP": "http://u:p@a/b?c", "Header": {"A": ["b"]}, "Interval": 1e9},
{"TCP": ":1", "interval": "1s"}]}"""


def _read_definition(data: bytes) -> None:
    """What is accepted runs no command, and is the same after it was stored."""
    try:
        definition = ServiceDefinition.parse(JSONObject.parse(data), Node("n1", "10.0.0.1"))
    except ValueError:
        return
    assert all(check.probe is None or check.probe.kind != "command" for check in definition.checks)
    assert ServiceDefinition.parse(JSONObject.parse(definition.encoded()), Node("n1", "10.0.0.1")) == definition


_SESSION: Final = b'{"Name": "a", "TTL": "15s", "lockdelay": 5, "Behavior": "delete", "Checks": ["serfHealth"]}'
_OPERATIONS: Final = b"""[{"KV": {"Verb": "set", "Key": "a/b", "Value": "YQ==", "Flags": 7}},
{"KV": {"Verb": "lock", "Key": "a/c", "Session": "s"}}, {"KV": {"Verb": "cas", "Key": "a/d", "Index": 0}},
{"KV": {"Verb": "get-tree", "Key": "a/"}}, {"KV": {"Verb": "delete-tree", "Key": "a/"}}]"""


def _read_session_or_operations(data: bytes) -> None:
    """A session that is accepted is the same after it was stored, and operations can be applied."""
    with suppress(ConsulRequestError):
        session = Session.parse(data, "n1")
        assert Session.of(StoredKey(session.encoded(), 1, 1, 1)) == session
    with suppress(ConsulRequestError):
        table = KeyTable([(SESSIONS + b"s", StoredKey(_SESSION, 1, 1, 1))])
        Draft(table, parse_operations(data), lambda prefix: [prefix])


_FILTERS: Final = [
    b'not (Service.Meta["a\\x2db"] matches `^[a-z]+$` or Service.Port == 80) and v2 not in Service.Tags',
    b'Checks.Status != "passing" or Service.TaggedAddresses.lan.Port == -1 or Node.Meta is not empty',
]
_FILTERED: Final = b'{"Service": {"Meta": {"a-b": "c"}, "Port": 80, "Tags": ["v2"]}, "Checks": [{"Status": "passing"}]}'


def _read_filter(data: bytes) -> None:
    """An expression that is accepted can be evaluated."""
    with suppress(ConsulRequestError):
        expression = parse_filter(data.decode(errors="replace"), Subject.HEALTH)
        if expression is not None:
            list(expression.select([EncodedElement(_FILTERED), EncodedElement(b"{}")]))


TARGETS: Final[dict[str, FuzzTarget]] = {
    "consul-filter": FuzzTarget(lambda: _FILTERS, _read_filter),
    "consul-locks": FuzzTarget(lambda: [_SESSION, _OPERATIONS], _read_session_or_operations),
    "frames": FuzzTarget(_frame_seeds, _read_frames),
    "calls": FuzzTarget(_call_seeds, _call),
    "json": FuzzTarget(_json_seeds, _read_json),
    "http": FuzzTarget(_http_seeds, _read_http),
    "rest": FuzzTarget(_rest_seeds, _read_rest),
    "forms": FuzzTarget(_form_seeds, _read_form),
    "peers": FuzzTarget(_peer_seeds, _read_peer),
    "peerport": FuzzTarget(_peer_port_seeds, _read_peer_port),
    "log": FuzzTarget(_log_seeds, _read_wal),
    "snapshot": FuzzTarget(lambda: [written(buckets())], _read_snapshot),
    "import": FuzzTarget(_import_seeds, _read_import),
    "times": FuzzTarget(_time_seeds, _read_time),
    "units": FuzzTarget(lambda: [b"1,536.5 MiB", b"+1_000kB", b"1h30m.5s", b"2 weeks 1 day"], _read_units),
    "tokens": FuzzTarget(_token_seeds, _read_token),
    "environment": FuzzTarget(lambda: [b"# a\nA=b \\\n c\r\n; d\nB = '$e'\nC=\"\\$f\"\nD=\n"], _read_environment),
    "instances": FuzzTarget(_instance_seeds, _read_instance),
    "definitions": FuzzTarget(lambda: [_DEFINITION], _read_definition),
}

HANG_S: Final = 1.0  # An input that takes more CPU time than this counts as a hang.

Edit = tuple[int, int, bytes]


def damaged(seeds: Sequence[bytes]) -> st.SearchStrategy[bytes]:
    """A valid input in which a few bytes were replaced, inserted or removed."""
    edits = st.lists(st.tuples(st.integers(0, 1 << 16), st.integers(0, 8), st.binary(max_size=8)), max_size=6)
    return st.builds(_edit, st.sampled_from(seeds), edits)


def _edit(data: bytes, edits: list[Edit]) -> bytes:
    for position, removed, added in edits:
        at = position % (len(data) + 1)
        data = data[:at] + added + data[at + removed :]
    return data


def run(target: FuzzTarget, data: bytes) -> None:
    """Run one input, and raise if that takes too long."""
    taken_s = cpu_seconds(target.run, data)
    if taken_s > HANG_S:
        raise AssertionError(f"an input of {len(data)} bytes took {taken_s:.1f} s")
