"""Parses the parameters of a request to Consul's API.

A parameter that would change Consul's answer either works or is refused. Those that Consul does not know are ignored.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qs

from twistedkv.agent.http.blocking import MAX_WAIT_S
from twistedkv.gocompat.durations import parse_wire_duration_s
from twistedkv.keyspace.consulkeys import MAX_FLAGS

DEFAULT_WAIT_S: Final = 300.0  # Consul has the same default.

# A bare flag is true, as are the spellings that Go's strconv.ParseBool accepts.
_TRUE: Final = ("", "1", "t", "T", "true", "TRUE", "True")
_FALSE: Final = ("0", "f", "F", "false", "FALSE", "False")
_MAX_NUMBER: Final = (1 << 63) - 1  # No revision is higher.
_NO_INDEX: Final = ("", "-1")  # Spring sends -1.

_Parameters = Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class _Unsupported:
    advice: str
    harmless: Sequence[str] = ("",)  # The values that have the same effect as omitting the parameter.


_UNSUPPORTED: Final = {
    "node-meta": _Unsupported("nodes have no metadata, so select instances with tag"),
    "ns": _Unsupported("there are no namespaces", ("", "default")),
    "partition": _Unsupported("there are no partitions", ("", "default")),
    "peer": _Unsupported("there are no peered clusters"),
    "sameness-group": _Unsupported("there are no partitions or peered clusters"),
    "connect": _Unsupported("there is no service mesh", _FALSE),
    "ingress": _Unsupported("there is no service mesh", _FALSE),
}


class ConsulRequestError(Exception):
    """An error to send to the client. Consul's clients take 404 for an empty result, so only an unknown ID gets it."""

    def __init__(self, message: str, status: HTTPStatus = HTTPStatus.BAD_REQUEST) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True, slots=True)
class ConsulQuery:
    """The parameters of a request to Consul's API.

    Attributes:
        index: the index of the response that the client already has; 0 if it has none.
        tags: in lower case, because Consul ignores their case. An instance must have all.
        near: the name of a node, ``_agent`` or ``_ip``.
        max_age_s: how long the cluster may have been out of reach; None if any answer is better than an error.
    """

    index: int
    wait_s: float
    tags: frozenset[str]
    only_passing: bool
    near: str
    datacenter: str
    max_age_s: float | None
    is_cached: bool
    is_pretty: bool
    _parameters: _Parameters

    @classmethod
    def parse(cls, text: str, cache_control: str) -> ConsulQuery:
        """Parse what follows the ``?`` of a URL, and the header field ``Cache-Control``. Raises ConsulRequestError."""
        parameters = parse_qs(text, keep_blank_values=True)  # Twisted's request.args lacks bare flags such as ?passing.
        for name, unsupported in _UNSUPPORTED.items():
            if any(value not in unsupported.harmless for value in parameters.get(name, ())):
                raise ConsulRequestError(f"twistedkv does not support the parameter {name}: {unsupported.advice}")
        return cls(
            index=0 if _first(parameters, "index") in _NO_INDEX else _number(parameters, "index"),
            wait_s=min(_duration_s(parameters, "wait") or DEFAULT_WAIT_S, MAX_WAIT_S),
            tags=frozenset(tag.lower() for tag in parameters.get("tag", ())),
            only_passing=_flag(parameters, "passing"),
            near=_first(parameters, "near").lower(),
            datacenter=(_first(parameters, "dc") or _first(parameters, "datacenter")).lower(),
            max_age_s=_max_age_s(parameters, cache_control),
            is_cached="cached" in parameters,
            is_pretty="pretty" in parameters,
            _parameters=parameters,
        )

    def has(self, name: str) -> bool:
        """Whether a parameter is present, with any value."""
        return name in self._parameters

    def number(self, name: str) -> int:
        """An index that only some routes have. Raises ConsulRequestError."""
        return _number(self._parameters, name)

    def flags(self) -> int:
        """The flags of a key. Raises ConsulRequestError."""
        text = _first(self._parameters, "flags", "0")
        if not re.fullmatch(r"[0-9]{1,20}", text) or int(text) > MAX_FLAGS:
            raise ConsulRequestError(f"Invalid flags: use a number from 0 to {MAX_FLAGS}")
        return int(text)

    def text(self, name: str) -> str:
        """A parameter that only some routes have; empty if it is missing."""
        return _first(self._parameters, name)

    def flag(self, name: str) -> bool:
        """A Boolean parameter that only some routes have. Raises ConsulRequestError."""
        return _flag(self._parameters, name)


def _first(parameters: _Parameters, name: str, default: str = "") -> str:
    return next(iter(parameters.get(name, ())), default)


def _flag(parameters: _Parameters, name: str) -> bool:
    value = _first(parameters, name, "false")
    if value not in _TRUE + _FALSE:
        raise ConsulRequestError(f"Invalid value for ?{name}: use true or false")
    return value in _TRUE


def _number(parameters: _Parameters, name: str) -> int:
    text = _first(parameters, name)
    if not re.fullmatch(r"[0-9]{1,20}", text):
        raise ConsulRequestError(f"Invalid {name}: use an index from an earlier response")
    return min(int(text), _MAX_NUMBER)


def _duration_s(parameters: _Parameters, name: str) -> float:
    try:
        return parse_wire_duration_s(_first(parameters, name) or "0")
    except ValueError:
        raise ConsulRequestError(f"Invalid value for ?{name}: use a duration such as 30s") from None


def _max_age_s(parameters: _Parameters, cache_control: str) -> float | None:
    if "consistent" in parameters:
        for other in ("stale", "cached"):
            if other in parameters:
                raise ConsulRequestError(f"?{other} and ?consistent contradict each other: use one of them")
    if "consistent" in parameters or "leader" in parameters:
        return 0.0
    if "cached" in parameters:
        directives = cache_control.lower()
        ages_s = re.findall(r"\b(?:max-age|stale-if-error)=([0-9]{1,20})", directives)
        if "max-age" in directives or "must-revalidate" in directives:
            return max(map(float, ages_s), default=0.0)
    return _duration_s(parameters, "max_stale") or None
