"""Converts protobuf messages to JSON and back, like the JSON gateway of etcd.

This is protobuf's JSON mapping with original names: 64-bit integers are strings, bytes are base64, enums are written by
name, and zero values are omitted. When reading, field names may be as declared or in lowerCamelCase, and unknown fields
and names of enums are ignored. What etcd 3.5 or 3.7 accepts is accepted, except several members of a oneof, of which
3.5 silently drops all but one. The texts of errors are our own.

Both directions use tables that are built once for each message type.

Not supported: maps, floating point, groups and well-known types, because etcd's API has none; and messages nested
deeper than :data:`MAX_NESTING`, which the protobuf runtime cannot parse.

Sources: golang/protobuf v1.5.2 ``jsonpb/decode.go`` and ``encode.go``; google.golang.org/protobuf v1.36
``encoding/protojson/decode.go``; reference: the responses of etcd 3.5.33 and 3.7.4.
"""

import binascii
from collections.abc import Callable, Iterator
from typing import Any, Final, cast

import orjson
from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from twistedkv.gocompat.jsonparse import JSONError, next_value, without_surrogates
from twistedkv.gocompat.jsontext import go_string

MAX_NESTING: Final = 100  # This is the parsing limit of upb, the protobuf runtime.

_MAX_EXACT: Final = 1 << 53  # Integers above this may have lost digits if they were parsed as a float.
# Translates base64 from the URL-safe alphabet to the standard one (RFC 4648 §5). A text that mixes them becomes
# invalid.
_FROM_URL_ALPHABET: Final = str.maketrans("-_+/", "+/--")


# The arguments are the message, the field's value, and the nesting depth.
_Setter = Callable[[Message, Any, int], None]


def to_json(message: Message) -> bytes:
    """Encode ``message`` as compact JSON in UTF-8, with the fields in the order of their declaration."""
    return codec_of(type(message)).write(message).encode("utf-8")


def from_json[M: Message](data: bytes, message_type: type[M]) -> M:
    """Decode the first JSON value in ``data``. Empty input and ``null`` give an empty message.

    Raises:
        JSONError: the JSON is malformed or does not fit the message.
    """
    try:
        value = orjson.loads(data)
    # The JSON is malformed, or only etcd accepts it, as with data after the first value.
    except orjson.JSONDecodeError:
        return next(stream_from_json(data, message_type), message_type())
    message = message_type()
    codec_of(message_type).fill(message, value, 0)
    return message


def stream_from_json[M: Message](data: bytes, message_type: type[M]) -> Iterator[M]:
    """Decode consecutive JSON values, each one only when the caller asks for it.

    Raises:
        JSONError: the next value is malformed or does not fit the message, which ends the stream.
    """
    text = data.decode("utf-8", "surrogateescape")
    position = 0
    while found := next_from_json(text, message_type, position):
        message, position = found
        yield message


def next_from_json[M: Message](text: str, message_type: type[M], start: int = 0) -> tuple[M, int] | None:
    """Decode the JSON value after ``start``. Returns the message and its end, or None if only white space is left.

    Raises:
        IncompleteJSONError: the text ends within the value.
        JSONError: the JSON is malformed or does not fit the message.
    """
    found = next_value(text, start)
    if found is None:
        return None
    value, end = found
    message = message_type()
    codec_of(message_type).fill(message, value, 0)
    return message, end


class MessageCodec:
    """Converts one message type to JSON and back. It is completed after its creation, as types can be recursive."""

    def __init__(self) -> None:
        # Each field is listed under its declared name and in lowerCamelCase.
        self.fields: dict[str, FieldDescriptor] = {}
        self._writers: dict[FieldDescriptor, Callable[..., str]] = {}
        self._setters: dict[str, _Setter] = {}  # The keys are the same as in ``fields``.
        # The fields' positions in the declaration; None if they are declared in the order of their numbers.
        self._order: dict[FieldDescriptor, int] | None = None

    def complete(self, descriptor: Descriptor) -> None:
        """Build the tables from the fields of ``descriptor``."""
        for field in descriptor.fields:
            nested = None if field.message_type is None else codec_of(GetMessageClass(field.message_type))
            self.fields[field.name] = self.fields[field.json_name] = field
            self._writers[field] = _writer(field, nested)
            self._setters[field.name] = self._setters[field.json_name] = _setter(field, nested)
        numbers = [field.number for field in descriptor.fields]
        if numbers != sorted(numbers):
            self._order = {field: index for index, field in enumerate(descriptor.fields)}

    def write(self, message: Message) -> str:
        """Encode ``message`` as JSON."""
        writers = self._writers
        present = message.ListFields()  # They are sorted by field number.
        order = self._order
        if order is not None:
            present = sorted(present, key=lambda item: order[item[0]])
        return "{" + ",".join([writers[field](value) for field, value in present]) + "}"

    def write_value(self, field: FieldDescriptor, value: object) -> bytes:
        """Encode the value of a field as JSON in UTF-8."""
        return self._writers[field](value).partition(":")[2].encode("utf-8")

    def fill(self, message: Message, members: object, depth: int) -> None:
        """Set the fields of an empty ``message``.

        Args:
            members: the parsed JSON object, or None for ``null``.
            depth: the number of messages around ``message``.

        Raises:
            JSONError: the JSON does not fit the message.
        """
        if members is None:
            return
        if type(members) is not dict:
            raise JSONError("expected an object")
        if depth > MAX_NESTING:
            raise JSONError(f"more than {MAX_NESTING} nested messages")
        setters = self._setters
        for name, value in members.items():
            set_field = setters.get(name)
            if set_field is not None and value is not None:
                try:
                    set_field(message, value, depth + 1)
                except ValueError as error:
                    raise JSONError(f"{name}: {error}") from None


_codecs: dict[type[Message], MessageCodec] = {}


def codec_of(message_type: type[Message]) -> MessageCodec:
    """The codec of a message type."""
    codec = _codecs.get(message_type)
    if codec is None:
        codec = _codecs[message_type] = MessageCodec()  # Registered first, because its fields may refer to it.
        codec.complete(cast(Descriptor, message_type.DESCRIPTOR))
    return codec


def _writer(field: FieldDescriptor, nested: MessageCodec | None) -> Callable[..., str]:
    """Return a function that writes a field as ``"name":value``. ``nested`` is the codec of its message type."""
    prefix = f'"{field.name}":'
    write, quoting = (nested.write, False) if nested else _scalar_writer(field)
    if field.is_repeated:
        if quoting:
            return lambda values: f'{prefix}["' + '","'.join(map(write, values)) + '"]'
        return lambda values: f"{prefix}[" + ",".join(map(write, values)) + "]"
    if quoting:
        return lambda value: f'{prefix}"{write(value)}"'
    return lambda value: prefix + write(value)


def _setter(field: FieldDescriptor, nested: MessageCodec | None) -> _Setter:
    """Return a function that sets a field to a parsed JSON value, or raises ValueError.

    Args:
        nested: the codec of its message type, which may not be complete yet; None if it is a scalar.
    """
    name = field.name
    if nested is None:
        read = _scalar_reader(field)

    def set_list(message: Message, values: Any, depth: int) -> None:
        if type(values) is not list:
            raise ValueError("expected an array")
        elements = getattr(message, name)
        for value in values:
            if nested is not None:
                nested.fill(elements.add(), value, depth)
            elif (scalar := read(value)) is not None:
                elements.append(scalar)

    def set_one(message: Message, value: Any, depth: int) -> None:
        if nested is not None:
            element = getattr(message, name)
            element.SetInParent()
            nested.fill(element, value, depth)
        elif (scalar := read(value)) is not None:
            setattr(message, name, scalar)

    if field.containing_oneof is None:
        return set_list if field.is_repeated else set_one
    oneof = field.containing_oneof.name

    def set_member(message: Message, value: Any, depth: int) -> None:
        if other := message.WhichOneof(oneof):
            raise ValueError(f"{other} is already set, and only one of them is allowed")
        set_one(message, value, depth)

    return set_member


def _scalar_writer(descriptor: FieldDescriptor) -> tuple[Callable[..., str], bool]:
    """Return a function that writes a value as text, and whether the text needs quotes."""
    match descriptor.cpp_type:
        case FieldDescriptor.CPPTYPE_INT64 | FieldDescriptor.CPPTYPE_UINT64:
            return str, True
        case FieldDescriptor.CPPTYPE_INT32 | FieldDescriptor.CPPTYPE_UINT32:
            return str, False
        case FieldDescriptor.CPPTYPE_DOUBLE:  # The only doubles are the rates in responses of Quotas, which are finite.
            return repr, False
        case FieldDescriptor.CPPTYPE_BOOL:
            return lambda value: "true" if value else "false", False
        case FieldDescriptor.CPPTYPE_ENUM:
            names = {value.number: f'"{value.name}"' for value in _enum(descriptor).values}
            return lambda value: names.get(value) or str(value), False
        case FieldDescriptor.CPPTYPE_STRING if descriptor.type == FieldDescriptor.TYPE_BYTES:
            return lambda value: binascii.b2a_base64(value, newline=False).decode("ascii"), True
        case FieldDescriptor.CPPTYPE_STRING:
            return go_string, False
    raise ValueError(f"{descriptor.full_name}: no JSON for this type")


def _enum(descriptor: FieldDescriptor) -> EnumDescriptor:
    enum = descriptor.enum_type
    if enum is None:
        raise ValueError(f"{descriptor.full_name} is not an enum")
    return enum


def _scalar_reader(descriptor: FieldDescriptor) -> Callable[[object], object]:
    """Return a function that converts a parsed JSON value to the field's value, or raises ValueError.

    ``null``, which can only be an element of an array here, gives a zero value. The function returns None for a value
    that is ignored: the unknown name of an enum.
    """
    match descriptor.cpp_type:
        case FieldDescriptor.CPPTYPE_BOOL:
            return _boolean
        case FieldDescriptor.CPPTYPE_STRING:
            return _bytes if descriptor.type == FieldDescriptor.TYPE_BYTES else _text
        case FieldDescriptor.CPPTYPE_ENUM:
            numbers = {value.name: value.number for value in _enum(descriptor).values}

            return lambda value: numbers.get(value) if type(value) is str else _integer(value)
    return _integer


def _boolean(value: object) -> bool:
    if value is None or type(value) is bool:
        return bool(value)
    raise ValueError("expected true or false")


def _integer(value: object) -> int:
    """Convert a number, or a string with a number in JSON. It may have an exponent. Protobuf checks the range."""
    if type(value) is str:
        try:
            value = orjson.loads(value)
        except orjson.JSONDecodeError:
            value = ""
    if type(value) is int:
        return value
    if value is None:
        return 0
    if type(value) is float and value.is_integer() and abs(value) <= _MAX_EXACT:
        return int(value)
    raise ValueError("expected an integer")


def _text(value: object) -> str:
    if value is None:
        return ""
    if type(value) is str:
        return without_surrogates(value)
    raise ValueError("expected a string")


def _bytes(value: object) -> bytes:
    """Decode a bytes field from base64 or, as Go does, from an array of numbers."""
    if type(value) is str:
        if len(value) % 4 == 0 and not value.endswith("==="):  # binascii would accept any number of "=".
            try:
                return binascii.a2b_base64(value, strict_mode=True)
            except ValueError:
                pass
        return _unusual_base64(value)
    if value is None:
        return b""
    if type(value) is list and all(byte is None or type(byte) is int for byte in value):
        return bytes(byte or 0 for byte in value)
    raise ValueError("expected base64")


def _unusual_base64(text: str) -> bytes:
    """Decode base64 without padding, in the alphabet for URLs, or with line breaks."""
    text = text.replace("\n", "").replace("\r", "")
    if "-" in text or "_" in text:
        text = text.translate(_FROM_URL_ALPHABET)
    missing = -len(text) % 4
    if missing < 3 and not text.endswith("=" if missing else "==="):
        try:
            return binascii.a2b_base64(text + "=" * missing, strict_mode=True)
        except ValueError:
            pass
    raise ValueError("invalid base64")
