"""Fills a server with many keys, whose values can be calculated from their numbers."""

from collections import deque
from collections.abc import Iterable
from random import Random
from typing import Any

import grpc

from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb

VALUE_BYTES = 256
PUTS_PER_TXN = 100
_IN_FLIGHT = 16  # The number of concurrent transactions on the single connection.
_SAMPLES = 1000
_TIMEOUT_S = 60.0
_TXN = "/etcdserverpb.KV/Txn"
_RANGE = "/etcdserverpb.KV/Range"


class Failure(Exception):
    """The server is too slow, or has wrong data."""


def load_keys(server: ServerProcess, keys: int) -> None:
    """Write this number of keys."""
    with _channel(server) as channel:
        call = channel.unary_unary(_TXN)
        under_way: deque[Any] = deque()
        for first in range(0, keys, PUTS_PER_TXN):
            if len(under_way) == _IN_FLIGHT:
                under_way.popleft().result()
            numbers = range(first, min(first + PUTS_PER_TXN, keys))
            under_way.append(call.future(_txn(numbers), timeout=_TIMEOUT_S))
        for each in under_way:
            each.result()


def check_keys(server: ServerProcess, keys: int) -> None:
    """Check the number of keys, and the values of some."""
    with _channel(server) as channel:
        call = channel.unary_unary(_RANGE, pb.RangeRequest.SerializeToString, pb.RangeResponse.FromString)
        count = call(pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True), timeout=_TIMEOUT_S).count
        if count != keys:
            raise Failure(f"{count} keys are there, and {keys} were written")
        for number in [0, keys - 1, *Random(count).sample(range(keys), min(_SAMPLES, keys))]:
            found = [kv.value for kv in call(pb.RangeRequest(key=key_of(number)), timeout=_TIMEOUT_S).kvs]
            if found != [value_of(number)]:
                raise Failure(f"{key_of(number)!r} is {found!r}")


def _channel(server: ServerProcess) -> grpc.Channel:
    assert server.tls is not None
    tls = server.tls
    files = (each.read_bytes() for each in (tls.ca, tls.client_key, tls.client_cert))
    return grpc.secure_channel(server.address, grpc.ssl_channel_credentials(*files))


def key_of(number: int) -> bytes:
    """The key with this number."""
    return b"key/%012d" % number


def value_of(number: int) -> bytes:
    """The value of the key with this number."""
    return (b"%012d " % number * (VALUE_BYTES // 13 + 1))[:VALUE_BYTES]


def _txn(numbers: Iterable[int]) -> bytes:
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key_of(number), value=value_of(number))) for number in numbers]
    return pb.TxnRequest(success=puts).SerializeToString()
