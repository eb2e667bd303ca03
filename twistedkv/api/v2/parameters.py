"""Parses the parameters of a request to ``/v2/keys``, and checks them in the same order as etcd.

All parameters are checked for all methods, so a GET with an invalid ``ttl`` fails. An empty value is an error for
booleans and indexes; an empty ``ttl`` means no TTL.

Source: etcd 3.5 ``server/etcdserver/api/v2http/client.go``, parseKeyRequest.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from twistedkv.gocompat.forms import Form, parse_bool, parse_uint
from twistedkv.state.v2.errors import V2Code, V2Error

_NS: Final = 1_000_000_000  # Nanoseconds per second.


class _Parameter(NamedTuple):
    name: str
    field: str  # The field of KeyRequest that gets the value.
    parse: Callable[[str], Any]  # This raises ValueError for an invalid value.
    code: V2Code  # The error code for an invalid value.
    quote: str = '"'  # The quotation mark around the name in the error's text.


def _parse_ttl(text: str) -> int | None:
    return parse_uint(text) if text else None


_FIRST: Final = (
    _Parameter("prevIndex", "previous_index", parse_uint, V2Code.INDEX_NOT_A_NUMBER),
    _Parameter("waitIndex", "since", parse_uint, V2Code.INDEX_NOT_A_NUMBER),
    _Parameter("recursive", "recursive", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("sorted", "sort", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("wait", "wait", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("dir", "is_dir", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("quorum", "quorum", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("stream", "stream", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("hidden", "hidden", parse_bool, V2Code.INVALID_FIELD),  # etcd ignores this parameter.
)
_LAST: Final = (
    _Parameter("noValueOnSuccess", "no_value", parse_bool, V2Code.INVALID_FIELD),
    _Parameter("ttl", "ttl_s", _parse_ttl, V2Code.TTL_NOT_A_NUMBER),
    _Parameter("prevExist", "previous_exists", parse_bool, V2Code.INVALID_FIELD, quote=""),
    _Parameter("refresh", "refresh", parse_bool, V2Code.INVALID_FIELD, quote=""),
)
_VALUE: Final = {"value"}
NAMES: Final = ("value", "prevValue", *(parameter.name for parameter in _FIRST + _LAST))


class KeyRequest(NamedTuple):
    """The parsed parameters of a request for keys."""

    method: str
    path: str  # The key's path in the v2 store.
    value: str = ""
    previous_value: str = ""  # An empty string matches any value.
    is_dir: bool = False
    previous_index: int = 0  # 0 matches any index.
    previous_exists: bool | None = None
    ttl_s: int | None = None
    refresh: bool | None = None
    wait: bool = False
    since: int = 0  # The index of the first event to watch for. 0 means the next event.
    recursive: bool = False
    sort: bool = False
    quorum: bool = False
    stream: bool = False
    no_value: bool = False  # Whether to omit the value in the response to a write.
    hidden: bool = False  # Whether to list hidden keys, too.


def parse_key_request(method: str, path: str, form: Form) -> KeyRequest:
    """Parse and check the parameters.

    Args:
        path: the key's path in the v2 store.
        form: the parameters in :data:`NAMES` that the request has.

    Raises:
        V2Error: a parameter is invalid.
    """
    if form.keys() <= _VALUE:  # Most requests have no other parameter.
        return KeyRequest(method, path, form.get("value", ""))
    fields = _parsed(form, _FIRST)
    if fields.get("wait") and method != "GET":
        raise V2Error(V2Code.INVALID_FIELD, '"wait" can only be used with GET requests')
    if form.get("prevValue") == "":
        raise V2Error(V2Code.PREV_VALUE_REQUIRED, '"prevValue" cannot be empty')
    fields |= _parsed(form, _LAST)
    request = KeyRequest(method, path, form.get("value", ""), form.get("prevValue", ""), **fields)
    if request.refresh:
        if request.value:
            raise V2Error(V2Code.REFRESH_VALUE, "A value was provided on a refresh")
        if request.ttl_s is None:
            raise V2Error(V2Code.REFRESH_TTL_REQUIRED, "No TTL value set")
    return request


def expiration_ns(ttl_s: int, now_ns: int) -> int:
    """Return the expiration of a node in ns since 1970. Overflows like Go's 64-bit integers."""
    return _wrapped(now_ns + _wrapped(ttl_s * _NS))


def _wrapped(value: int) -> int:
    return (value + (1 << 63)) % (1 << 64) - (1 << 63)


def _parsed(form: Form, parameters: tuple[_Parameter, ...]) -> dict[str, Any]:
    """Parse those of the parameters that the form has. Returns fields of :class:`KeyRequest`."""
    fields: dict[str, Any] = {}
    for name, field, parse, code, quote in parameters:
        if name in form:
            try:
                fields[field] = parse(form[name])
            except ValueError:
                raise V2Error(code, f"invalid value for {quote}{name}{quote}") from None
    return fields
