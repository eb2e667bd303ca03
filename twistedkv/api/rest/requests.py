"""Parses the target and the header fields of a request to the HTTP API. No I/O.

The path after ``/kv/`` is decoded once, and is never cleaned. A path that ends with a slash is a directory, and any
other is a key. Some keys cannot be in a path, because clients and proxies clean or refuse it, so the parameters ``key``
and ``prefix`` can name them instead.
"""

import re
from collections.abc import Collection, Mapping
from functools import lru_cache
from math import ceil
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes, urlencode

from twistedkv.api.rest.conditions import NO_CONDITIONS, Preconditions, parse_conditions
from twistedkv.api.rest.problems import ProblemError, ProblemKind, invalid, problem_of, quoted
from twistedkv.api.v2.access import BasicCredentials, basic_credentials
from twistedkv.errors import KVError
from twistedkv.gocompat.durations import parse_duration_s
from twistedkv.pb.keys import prefix_range
from twistedkv.state.lease import MAX_TTL_S
from twistedkv.state.operations import check_message

KEYS_PATH: Final = "/kv"
MAX_WAIT_S: Final = 3600
DEFAULT_LIMIT: Final = 1_000  # The default number of entries on a page.
MAX_LIMIT: Final = 10_000
MAX_REVISION: Final = 2**63 - 1

_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_NUMBER: Final = re.compile(r"[0-9]{1,19}")
# A duration has at most this many characters. Parsing a very long one would block the member.
_MAX_DURATION: Final = 100
_STREAM_TYPE: Final = "text/event-stream"
_PLAIN_TYPES: Final = ("application/json", "application/octet-stream", "text/plain")
_WEIGHT: Final = re.compile(r"q=([01](?:\.[0-9]{0,3})?)")
# Matches a prefix whose path no client or proxy changes.
_PLAIN_DIRECTORY: Final = re.compile(rb"(?:(?!\.\.?/)[^/\\\x00]+/)*")
# Matches a valid target that has nothing to decode.
_PLAIN_KEY: Final = re.compile(rb"/kv/([^\x00-\x20\x7f%?]+)(?<!/)")
_OF_DIRECTORIES: Final = ("recursive", "prefix", "limit", "start")  # These parameters are only for directories.
_ESCAPE_ADVICE: Final = "In a key, write ? as %3F."
_SWITCHES: Final = {"": True, "true": True, "1": True, "false": False, "0": False}


class RestHeaders(NamedTuple):
    """The header fields of a request that the HTTP API uses."""

    conditions: Preconditions
    credentials: BasicCredentials | None  # The credentials from ``Authorization: Basic``.
    token: str  # The token from any other ``Authorization`` field.
    wants_stream: bool
    last_event_id: str
    content_encoding: str  # This is empty if the body is not encoded.
    has_content_range: bool
    size_bytes: int  # The total size of all header fields.


class RestRequest(NamedTuple):
    """A request for a key or a directory. Equal requests get equal responses from the same state."""

    name: bytes  # The key, or the prefix of the directory.
    is_directory: bool
    conditions: Preconditions = NO_CONDITIONS
    revision: int = 0  # 0 means the current revision.
    moment: str = ""  # A point in time to read at instead of a revision, as the client wrote it.
    wait_s: float = 0.0
    ttl_s: int = 0
    is_recursive: bool = False
    start: bytes = b""  # The first key of the page, without the prefix.
    limit: int = DEFAULT_LIMIT
    message: bytes = b""  # The reason for a change.

    @property
    def keys(self) -> tuple[bytes, bytes]:
        """The start and the end of the range that the request is about."""
        return prefix_range(self.name) if self.is_directory else (self.name, b"")

    @property
    def is_past(self) -> bool:
        """Whether the request is for a given revision or point in time."""
        return bool(self.revision or self.moment)


@lru_cache(256)  # The cache helps because clients send the same fields with each request.
def parse_headers(fields: tuple[tuple[str, str], ...]) -> RestHeaders:
    """Parse the header fields, whose names are in lower case. Raises a ProblemError if one is malformed."""
    values: dict[str, str] = {}
    for name, value in fields:
        values[name] = f"{values[name]}, {value}" if name in values else value  # RFC 9110 §5.3
    authorization = values.get("authorization", "")
    scheme, _, token = authorization.partition(" ")
    credentials = basic_credentials(authorization)
    encoding = values.get("content-encoding", "")
    return RestHeaders(
        conditions=parse_conditions(values.get("if-match"), values.get("if-none-match")),
        credentials=credentials,
        token="" if credentials else token.strip() if scheme.lower() == "bearer" else authorization,
        wants_stream=_prefers_stream(values.get("accept", "")),
        last_event_id=values.get("last-event-id", ""),
        content_encoding="" if encoding.lower() == "identity" else encoding,
        has_content_range="content-range" in values,
        size_bytes=sum(len(name) + len(value) for name, value in fields),
    )


def parse_request(path: str, query: str, allowed: Collection[str], conditions: Preconditions) -> RestRequest:
    """Parse a target below :data:`KEYS_PATH`. Raises a ProblemError if it is malformed.

    Args:
        allowed: the names of the parameters that this request may have, besides those that name its keys.
    """
    name, is_directory = _decoded(path[len(KEYS_PATH) + 1 :]), path.endswith("/")
    if not query and (name or is_directory):  # This is the usual case.
        return RestRequest(name, is_directory, conditions)
    naming = ["prefix"] if is_directory else [] if name else ["key"]
    parameters = parse_parameters(query, [*naming, *allowed])
    if "rev" in parameters and "at" in parameters:
        raise ProblemError(
            ProblemKind.CONTRADICTORY, "The parameters rev and at both choose a revision. Leave out one of them."
        )
    if "wait" in parameters and ("rev" in parameters or "at" in parameters):
        detail = "The past does not change, so there is nothing to wait for. Send your ETag as If-None-Match instead."
        raise ProblemError(ProblemKind.CONTRADICTORY, detail)
    for parameter in naming:
        if parameters.get(parameter) == b"":  # A variable that is not set must not turn into "all keys".
            raise invalid(f"The parameter {parameter} is empty. Give it a value.")
        name += parameters.get(parameter, b"")
    if not (name or is_directory):
        raise invalid("The request names no key. Use /kv/KEY or /kv?key=KEY, or /kv/ for the top directory.")
    return RestRequest(
        name,
        is_directory,
        conditions,
        revision=_number(parameters, "rev", MAX_REVISION) or 0,
        moment=_moment(parameters),
        wait_s=_seconds(parameters, "wait", MAX_WAIT_S) or 0.0,
        ttl_s=_ttl_s(parameters),
        is_recursive=_switch(parameters, "recursive"),
        start=parameters.get("start", b""),
        limit=_number(parameters, "limit", MAX_LIMIT) or DEFAULT_LIMIT,
        message=message_in(parameters),
    )


def plain_key(target: bytes) -> bytes | None:
    """The key that a target names without escapes and parameters; None for any other target."""
    match = _PLAIN_KEY.fullmatch(target)
    return None if match is None else match[1]


def parse_parameters(query: str, allowed: Collection[str]) -> dict[str, bytes]:
    """The parameters of a query, in which ``+`` is a space. Raises a ProblemError if one is unknown or repeated."""
    parameters: dict[str, bytes] = {}
    for part in filter(None, query.replace("+", " ").split("&")):
        encoded_name, _, value = part.partition("=")
        name = _decoded(encoded_name).decode("utf-8", "backslashreplace")
        if name not in allowed:
            known = f"It takes only {', '.join(allowed)}." if allowed else "It takes none."
            advice = "For a directory, end the path with a slash." if name in _OF_DIRECTORIES else _ESCAPE_ADVICE
            raise invalid(f"This request has no parameter {quoted(name)}. {known} {advice}")
        if name in parameters:
            raise invalid(f"The parameter {name} is given twice. Give it once.")
        parameters[name] = _decoded(value)
    return parameters


def page_target(request: RestRequest, revision: int, start: bytes) -> str:
    """The path and the query of a further page of a directory."""
    parameters: dict[str, bytes | int | str] = {}
    path = f"{KEYS_PATH}/"
    if _PLAIN_DIRECTORY.fullmatch(request.name):
        path += quote(request.name)
    else:
        parameters["prefix"] = request.name
    if request.is_recursive:
        parameters["recursive"] = "true"
    if request.limit != DEFAULT_LIMIT:
        parameters["limit"] = request.limit
    parameters |= {"rev": revision, "start": start}
    return f"{path}?{urlencode(parameters, quote_via=quote)}"


def _prefers_stream(accept: str) -> bool:
    """Whether ``Accept`` prefers an event stream to the other media types. Generated clients list all types."""
    weights: dict[str, float] = {}
    for element in accept.lower().split(","):
        media_type, *parameters = map(str.strip, element.split(";"))
        given = [float(weight[1]) for weight in map(_WEIGHT.fullmatch, parameters) if weight]
        weights[media_type] = given[0] if given else 1.0
    return weights.get(_STREAM_TYPE, 0.0) > max(weights.get(media_type, 0.0) for media_type in _PLAIN_TYPES)


def _decoded(text: str) -> bytes:
    """The bytes of a part of the target, which the connection has decoded as Latin-1."""
    data = text.encode("latin-1")
    if "%" not in text:
        return data
    if _BAD_ESCAPE.search(text):
        raise invalid(f"{quoted(data)} has a % without two hexadecimal digits. Write a percent sign as %25.")
    return unquote_to_bytes(data)


def _number(parameters: dict[str, bytes], name: str, highest: int) -> int | None:
    if name not in parameters:
        return None
    text = parameters[name].decode("latin-1")
    if not (_NUMBER.fullmatch(text) and 1 <= int(text) <= highest):
        raise invalid(f"The parameter {name} must be a number from 1 to {highest}, not {quoted(parameters[name])}.")
    return int(text)


def _seconds(parameters: dict[str, bytes], name: str, longest_s: int) -> float | None:
    if name not in parameters:
        return None
    text = parameters[name].decode("latin-1")
    if len(text) > _MAX_DURATION:
        raise invalid(f"The parameter {name} is too long for a duration such as 30s.")
    try:
        seconds = int(text) if _NUMBER.fullmatch(text) else parse_duration_s(text)
    except ValueError:
        shown = quoted(parameters[name])
        raise invalid(f"The parameter {name} must be a duration such as 30s, 5m or 1h, not {shown}.") from None
    if seconds > longest_s:
        raise invalid(f"The parameter {name} can be at most {longest_s}s.")
    return seconds


def _ttl_s(parameters: dict[str, bytes]) -> int:
    seconds = _seconds(parameters, "ttl", MAX_TTL_S)
    if seconds == 0:
        raise invalid("The parameter ttl must be more than 0. Leave it out for a key that does not expire.")
    return ceil(seconds or 0)


def _moment(parameters: dict[str, bytes]) -> str:
    if parameters.get("at") == b"":
        raise invalid("The parameter at is empty. Give it a time such as 2026-12-17T14:00:00Z.")
    return parameters.get("at", b"").decode("utf-8", "replace")


def message_in(parameters: Mapping[str, bytes]) -> bytes:
    """The reason for a change. It is checked even if the request then changes nothing."""
    try:
        check_message(message := parameters.get("message", b""))
    except KVError as error:
        raise problem_of(error, is_change=True) from None
    return message


def _switch(parameters: dict[str, bytes], name: str) -> bool:
    is_on = _SWITCHES.get(parameters.get(name, b"false").decode("latin-1").lower())
    if is_on is None:
        raise invalid(f"The parameter {name} takes no value, or true or false, not {quoted(parameters[name])}.")
    return is_on
