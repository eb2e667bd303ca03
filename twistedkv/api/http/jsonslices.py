"""Converts large messages to JSON and back in slices, with the same results as :mod:`twistedkv.api.http.jsonpb`.

A response is never parsed as a whole. Its encoding is cut at field boundaries, and each run of small fields is
converted as a message of its own. A large field is converted recursively. Unless it is repeated, it must occur only
once.
"""

import binascii
from collections.abc import Sequence
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from twistedkv.api.http.jsonpb import MAX_NESTING, codec_of
from twistedkv.gocompat.jsonparse import JSONError, first_value_in_steps
from twistedkv.pb.fields import field_at
from twistedkv.protocols.parts import Part, take
from twistedkv.scheduling.slices import SliceSize, Steps, drained, in_slices

_ITEM_BYTES: Final = 32  # Converting this many bytes of protobuf or JSON takes as long as handling one item elsewhere.
_HEAD_BYTES: Final = 20  # The maximum size of a field's tag and length.
_JOINED_BYTES: Final = 4096  # Parts of the result that are shorter than this are joined.


def slice_bytes(size: SliceSize) -> int:
    """How many bytes of a message one slice converts."""
    return max(min(size.bytes, size.items * _ITEM_BYTES), _HEAD_BYTES)


def to_json_parts(parts: Sequence[bytes], message_type: type[Message], size: SliceSize) -> Steps[list[bytes]]:
    """Convert an encoded message to JSON in steps.

    The message is the concatenation of ``parts``, which may be split anywhere. Each part is dropped once it is
    converted.

    The steps raise DecodeError if the message is malformed.
    """
    return _write(list(parts), sum(map(len, parts)), message_type, slice_bytes(size))


def has_many_items(data: bytes, size: SliceSize) -> bool:
    """Whether this JSON needs :func:`from_json_in_steps`. A few long strings are parsed quickly."""
    return len(data) > size.items and sum(map(data.count, b",[{")) > size.items


def from_json_in_steps[M: Message](data: bytes, message_type: type[M], size: SliceSize) -> Steps[M]:
    """Decode JSON like :func:`~twistedkv.api.http.jsonpb.from_json`, but in steps."""
    message = message_type()
    value = yield from _grouped(first_value_in_steps(data.decode("utf-8", "surrogateescape")), size.items)
    yield from _grouped(_fill(message, value, 0, size.items), size.items)
    return message


def _write(source: list[Part], left: int, message_type: type[Message], limit: int) -> Steps[list[bytes]]:
    """Convert the message in the first ``left`` bytes of ``source``, and remove them."""
    codec = codec_of(message_type)
    single = message_type()  # The small fields that are not repeated.
    # The JSON of the other fields. For repeated fields, it lacks the brackets.
    values: dict[FieldDescriptor, list[bytes]] = {}
    while left:
        data = b"".join(take(source, min(left, limit)))
        if used := _whole_fields(data):
            source.insert(0, data[used:])
            run = message_type.FromString(data[:used])
            for field, value in run.ListFields():
                if field.is_repeated:
                    _add_elements(values, field, [codec.write_value(field, value)[1:-1]])
                    run.ClearField(field.name)
            single.MergeFrom(run)
        else:
            tag, start, used = field_at(data, 0)
            if used > left:
                raise DecodeError("a field is longer than its message")
            large: Any = message_type.DESCRIPTOR.fields_by_number.get(tag >> 3)
            if large is None or (large.message_type is None and large.type != FieldDescriptor.TYPE_BYTES):
                source.insert(0, data)
                limit = used  # etcd's API has no long field of another type.
                continue
            source.insert(0, data[start:])
            if large.message_type is None:
                written = yield from _write_bytes(source, used - start, limit)
            else:
                written = yield from _write(source, used - start, GetMessageClass(large.message_type), limit)
            _add_elements(values, large, written)
        left -= used
        yield
    for field, value in single.ListFields():
        values[field] = [codec.write_value(field, value)]
    result = [b"{"]
    for count, field in enumerate(sorted(values, key=lambda field: field.index)):
        opening, closing = (b"[", b"]") if field.is_repeated else (b"", b"")
        _extend(result, [b'%b"%b":%b' % (b"," if count else b"", field.name.encode(), opening)])
        _extend(result, values[field])
        _extend(result, [closing])
    _extend(result, [b"}"])
    return result


def _write_bytes(source: list[Part], left: int, limit: int) -> Steps[list[bytes]]:
    written = [b'"']
    step = limit - limit % 3  # Base64 of a multiple of three bytes has no padding.
    for start in range(0, left, step):
        written.append(_base64(b"".join(take(source, min(step, left - start)))))
        yield
    return [*written, b'"']


@lru_cache(128)  # With this cache, a large value that goes to many watchers is in memory only once.
def _base64(data: bytes) -> bytes:
    return binascii.b2a_base64(data, newline=False)


def _add_elements(values: dict[FieldDescriptor, list[bytes]], field: FieldDescriptor, written: list[bytes]) -> None:
    if field in values:
        _extend(values[field], [b","])
        _extend(values[field], written)
    else:
        values[field] = written


def _extend(parts: list[bytes], more: list[bytes]) -> None:
    if len(parts[-1]) + len(more[0]) < _JOINED_BYTES:
        parts[-1] += more[0]
        parts += islice(more, 1, None)
    else:
        parts += more


def _whole_fields(data: bytes) -> int:
    """The size of the complete fields that ``data`` begins with."""
    used = 0
    try:
        while (end := field_at(data, used)[2]) <= len(data):
            used = end
    except DecodeError:  # The field is cut off. If it is malformed instead, the next slice detects that.
        pass
    return used


def _fill(message: Message, members: object, depth: int, items: int) -> Steps[None]:
    """Set the fields of ``message`` like ``MessageCodec.fill``, but yield after each JSON member."""
    codec = codec_of(type(message))
    yield
    if type(members) is not dict or depth > MAX_NESTING:
        codec.fill(message, members, depth)  # This ignores null, and raises an error for anything else.
        return
    for name, value in members.items():
        field = codec.fields.get(name)
        if (
            field is not None
            and field.message_type is not None
            and type(value) is (list if field.is_repeated else dict)
        ):
            codec.fill(message, {name: type(value)()}, depth)  # This checks that no other member of a oneof is set.
            nested = getattr(message, field.name)
            try:
                for child in drained(value) if isinstance(value, list) else (value,):
                    yield from _fill(nested.add() if field.is_repeated else nested, child, depth + 1, items)
            except ValueError as error:
                raise JSONError(f"{name}: {error}") from None
        elif field is not None and type(value) is list and len(value) > items:
            pieces = []  # The pieces of a bytes value that is given as an array of numbers.
            for numbers in in_slices(value, items):
                codec.fill(message, {name: numbers}, depth)
                pieces.append(getattr(message, field.name))
                yield from [None] * items
            if not field.is_repeated:
                setattr(message, field.name, b"".join(pieces))
        else:
            codec.fill(message, {name: value}, depth)
        yield


def _grouped[T](steps: Steps[T], count: int) -> Steps[T]:
    """Make one slice of every ``count`` steps."""
    try:
        while True:
            for _ in range(count):
                next(steps)
            yield
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
