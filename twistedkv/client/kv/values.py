"""Helpers for values: text and JSON, compare-and-swap updates, and the ``repr`` and ``==`` of a ``KeyValue``."""

import json
from collections.abc import Callable
from math import inf
from typing import Final

from twisted.internet.task import deferLater

from twistedkv.client.kv.expiring import max_wait_of, new_lease, release
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError
from twistedkv.pb.keys import as_bytes
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import Compare, PutRequest, RequestOp, TxnRequest
from twistedkv.scheduling.backoff import backoff_s

_ATTEMPTS: Final = 100
# The upper limit of the pause after the first conflict. It doubles with each further conflict.
_FIRST_PAUSE_S: Final = 0.004
_LONGEST_PAUSE_S: Final = 0.5


class ContentionError(KVError):
    """An update has written nothing, because the key was changed during each of its attempts."""

    code = Code.ABORTED
    text = "the key was changed by others during each attempt to update it"


def to_json(value: object) -> bytes:
    """Encode a value as JSON that other languages can read, so NaN is rejected."""
    return json.dumps(value, ensure_ascii=False, allow_nan=False).encode()


def decoded[T](key: str | bytes, value: bytes, decode: Callable[[bytes], T]) -> T:
    """Decode a value. The ValueError for a malformed one names its key."""
    try:
        return decode(value)
    except (ValueError, RecursionError) as error:  # JSON can be nested too deeply.
        raise ValueError(f"cannot decode the value of {as_text(key)!r}: {error}") from None


def as_text(key: str | bytes) -> str:
    """Return a key as text for use in messages."""
    return as_bytes(key).decode(errors="replace")


def on_json[T](key: str | bytes, function: Callable[[T], T], default: T) -> Callable[[bytes | None], bytes]:
    """Adapt a function of JSON values to stored bytes.

    Each call gets its own copy of the default, and may change it.
    """
    missing = to_json(default)

    def change(value: bytes | None) -> bytes:
        if (changed := function(decoded(key, missing if value is None else value, json.loads))) is None:
            raise TypeError("the function has returned None instead of the new value; use put_json to write null")
        return to_json(changed)

    return change


async def replace_value(
    channel: Channel, key: bytes, found: KeyValue | None, value: bytes, ttl_s: int | None, attempt: int, message: bytes
) -> bool:
    """Write a value if the key is still as it was found. If not, wait for a moment, and return False.

    A transaction whose answer is lost is not repeated: if the key has changed then, nobody can tell who has changed it.

    Args:
        ttl_s: the TTL of the key's new lease; with None, the key keeps its lease.
    """
    if ttl_s is None:
        if found is not None and found.value == value:
            return True
        put = PutRequest(key=key, value=value, ignore_lease=found is not None)
        is_written = await _put_if_unchanged(channel, put, found, message)
    else:
        async with new_lease(channel, key, ttl_s) as lease_id:
            put = PutRequest(key=key, value=value, lease=lease_id)
            is_written = await _put_if_unchanged(channel, put, found, message, max_wait_of(ttl_s))
        if not is_written:
            await release(channel, key, lease_id)
        elif found is not None:
            await release(channel, key, found.lease)
    if is_written:
        return True
    if attempt >= _ATTEMPTS:
        raise ContentionError
    # The pause is random, so that competing writers do not collide again.
    pause_s = channel.random.uniform(0, backoff_s(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, attempt))
    await deferLater(channel.reactor, pause_s)
    return False


async def _put_if_unchanged(
    channel: Channel, put: PutRequest, found: KeyValue | None, message: bytes, max_wait_s: float = inf
) -> bool:
    unchanged = Compare(key=put.key, target=Compare.MOD, mod_revision=0 if found is None else found.mod_revision)
    request = TxnRequest(compare=[unchanged], success=[RequestOp(request_put=put)], message=message)
    return (await channel.unary(TXN, request, max_wait_s=max_wait_s)).succeeded


def _describe(pair: KeyValue) -> str:
    return (
        f"KeyValue(key={pair.key!r}, value={pair.value!r}, version={pair.version}, "
        f"create_revision={pair.create_revision}, mod_revision={pair.mod_revision}, lease={pair.lease})"
    )


def _refusing_strings(compare: Callable[[KeyValue, object], bool]) -> Callable[[KeyValue, object], bool]:
    """Wrap a comparison, because ``kv.get(key) == b"on"`` and ``key in kv.get_prefix(…)`` are always false."""

    def checked(pair: KeyValue, other: object) -> bool:
        if isinstance(other, str | bytes):
            raise TypeError("a KeyValue cannot be compared with a string; compare its .key or .value")
        return compare(pair, other)

    return checked


# Programs rely on getting protobuf's message, which cannot have a subclass. The class is from our own descriptor pool,
# so this does not change the messages of other etcd libraries.
KeyValue.__repr__ = KeyValue.__str__ = _describe  # type: ignore[assignment,method-assign]
KeyValue.__eq__ = _refusing_strings(KeyValue.__eq__)  # type: ignore[assignment,method-assign]
KeyValue.__ne__ = _refusing_strings(KeyValue.__ne__)  # type: ignore[assignment,method-assign]
