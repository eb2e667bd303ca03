"""Encodes answers for the page, and decodes the parameters of its requests.

As in etcd's own JSON API, keys and values are base64, and 64-bit numbers are strings.
"""

from base64 import b64decode, b64encode
from codecs import utf_8_decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from twistedkv.errors import Code, RPCError

_PREVIEW_BYTES: Final = 200
_KINDS: Final = {str: "a string", list: "a list", dict: "an object", bool: "true or false"}


def base64_of(data: bytes) -> str:
    """Encode a key or value."""
    return b64encode(data).decode("ascii")


def preview_of(value: bytes, limit_bytes: int = _PREVIEW_BYTES) -> str:
    """Encode the beginning of a value. Text is cut between two characters, or the page would take it for binary."""
    start = value[:limit_bytes]
    with suppress(UnicodeDecodeError):
        _, length = utf_8_decode(start, "strict", len(value) <= limit_bytes)
        start = start[:length]
    return base64_of(start)


def parameter_of[T](parameters: Mapping[str, Any], name: str, kind: type[T], default: T | None = None) -> T:
    """Return a parameter of the type ``kind``.

    Raises:
        RPCError: it has another type, or it is missing and has no default.
    """
    value = parameters.get(name, default)
    if value is None:
        raise RPCError(Code.INVALID_ARGUMENT, f"the parameter {name} is missing")
    return _checked(value, name, kind)


def strings_of(parameters: Mapping[str, Any], name: str) -> list[str]:
    """Return a parameter that is a list of strings.

    Raises:
        RPCError: it is missing or something else.
    """
    return [_checked(value, item, str) for item, value in _items_of(parameters, name)]


def objects_of(parameters: Mapping[str, Any], name: str) -> list[dict[str, Any]]:
    """Return a parameter that is a list of objects.

    Raises:
        RPCError: it is missing or something else.
    """
    return [_checked(value, item, dict) for item, value in _items_of(parameters, name)]


def bytes_of(parameters: Mapping[str, Any], name: str, default: str | None = None) -> bytes:
    """Decode a parameter. Its default is encoded, too.

    Raises:
        RPCError: it is not base64, or it is missing and has no default.
    """
    return _decode(parameter_of(parameters, name, object, default), name)


def bytes_list_of(parameters: Mapping[str, Any], name: str) -> list[bytes]:
    """Decode a parameter that is a list.

    Raises:
        RPCError: it is missing, or contains something that is not base64.
    """
    return [_decode(value, item) for item, value in _items_of(parameters, name)]


def number_of(parameters: Mapping[str, Any], name: str, default: int | None = None) -> int:
    """Decode a parameter that is a 64-bit number.

    Raises:
        RPCError: it is not such a number, or it is missing and has no default.
    """
    return _decode_number(parameter_of(parameters, name, object, default), name)


def numbers_of(parameters: Mapping[str, Any], name: str) -> list[int]:
    """Decode a parameter that is a list of 64-bit numbers.

    Raises:
        RPCError: it is missing, or contains something else.
    """
    return [_decode_number(value, item) for item, value in _items_of(parameters, name)]


def _items_of(parameters: Mapping[str, Any], name: str) -> Iterator[tuple[str, object]]:
    """The items of a list, each after its name for errors, such as ``ids[0]``."""
    for at, value in enumerate(parameter_of(parameters, name, list)):
        yield f"{name}[{at}]", value


def _checked[T](value: object, name: str, kind: type[T]) -> T:
    if not isinstance(value, kind):
        raise _invalid(name, _KINDS[kind])
    return value


def _decode(value: object, name: str) -> bytes:
    try:
        return b64decode(_checked(value, name, str), validate=True)
    except ValueError:
        raise _invalid(name, "base64") from None


def _decode_number(value: object, name: str) -> int:
    if isinstance(value, str | int):
        with suppress(ValueError):
            number = int(value)
            if -(1 << 63) <= number < 1 << 63:
                return number
    raise _invalid(name, "a 64-bit number")


def _invalid(name: str, expected: str) -> RPCError:
    return RPCError(Code.INVALID_ARGUMENT, f"the parameter {name} is not {expected}")
