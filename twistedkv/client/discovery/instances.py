"""The instances of services, as keys below ``services/NAME/``.

The value is the JSON of etcd's gRPC name resolver (``client/v3/naming/endpoints``), with some more fields. They are
not in its ``Metadata``, because gRPC for Go compares that with ``==``, which panics for a JSON object.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlsplit

from twisted.logger import Logger

from twistedkv.pb.keys import as_bytes

SERVICES: Final = b"services/"

MAX_WEIGHT: Final = 65_535  # The highest weight that an SRV record can hold.
MAX_META_PAIRS: Final = 64  # Consul has the same three limits for metadata.
MAX_META_NAME_LENGTH: Final = 128
MAX_META_VALUE_LENGTH: Final = 512

_LABEL: Final = re.compile(r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?")  # RFC 1123 §2.1, and _ as in Consul
_HOST: Final = re.compile(r"(?=.{1,253}\Z)(?![0-9.]+\Z)([a-z0-9_][a-z0-9_-]{0,62})(\.[a-z0-9_][a-z0-9_-]{0,62})*")
_META_NAME: Final = re.compile(rf"[A-Za-z0-9_-]{{1,{MAX_META_NAME_LENGTH}}}")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")  # JSON can hold one, but UTF-8 cannot.
_PORTS: Final = {"http": 80, "https": 443}

_log = Logger()

# The exceptions that JSON of an unexpected shape can cause when it is read.
WRONG_SHAPE: Final = (KeyError, TypeError, AttributeError, OverflowError, RecursionError)

OnMalformed = Callable[[bytes, ValueError], None]


class _AddressError(ValueError):
    """An address is invalid. The message quotes it."""


class InstanceIdentity(NamedTuple):
    """Identifies an instance. Only those of an agent have a node and an ID, and can share an address."""

    service: str
    address: str
    node: str = ""
    id: str = ""

    @property
    def without_node(self) -> InstanceIdentity:
        """The identity that stands for the whole address."""
        return InstanceIdentity(self.service, self.address)

    @property
    def path(self) -> bytes:
        """``NAME/ADDRESS``, or with a node, ``NAME/ADDRESS+NODE+ID``, in which the last two are percent-encoded."""
        suffix = f"+{quote(self.node, safe='')}+{quote(self.id, safe='')}" if self.node else ""
        return f"{self.service}/{self.address}{suffix}".encode()


@dataclass(frozen=True, slots=True, init=False)
class Instance:
    """One instance of a service: ``Instance("web", "10.0.0.5:8080", tags=["v2"])``. Instances are immutable.

    Attributes:
        service: the name of the service, in lower-case letters, digits, ``_`` and ``-``.
        address: ``host:port``. The argument may also be a URL, or lack the port.
        tags: labels by which clients can select instances.
        since: when the instance was registered; None if its key does not record that.
        meta: string metadata, such as ``{"zone": "a"}``.
        weight: the instance's share of the requests, compared with the other instances of its service.
        consul: what a client of Consul's API has registered besides, such as ``ID``; empty for other instances.
        host: the host in the address.
        port: the port in the address; None if it has none.
        node, id: the node whose agent has registered the instance through Consul's API, and the instance's ID on that
            node; empty for other instances.

    Raises:
        ValueError: the address, a tag, the metadata or the weight is invalid.
    """

    service: str
    address: str
    tags: tuple[str, ...]
    since: datetime | None = field(compare=False)
    meta: Mapping[str, str] = field(hash=False)
    weight: int
    consul: Mapping[str, Any] = field(hash=False, repr=False)
    host: str = field(init=False, repr=False)
    port: int | None = field(init=False, repr=False)
    node: str = field(init=False, repr=False)
    id: str = field(init=False, repr=False)
    identity: InstanceIdentity = field(init=False, repr=False)

    def __init__(
        self,
        service: str,
        address: str,
        tags: Iterable[str] = (),
        since: datetime | None = None,
        *,
        meta: Mapping[str, str] | None = None,
        weight: int = 1,
        consul: Mapping[str, Any] | None = None,
    ) -> None:
        host, port = _split(address)
        node, service_id = node_and_id(consul or {})
        address = (f"[{host}]" if ":" in host else host) + ("" if port is None else f":{port}")
        values = {
            "service": service,
            "address": address,
            "tags": _checked_tags(tags),
            "since": since,
            "meta": _checked_meta(meta or {}),
            "weight": _checked_weight(weight),
            "consul": dict(consul or {}),
            "host": host,
            "port": port,
            "node": node,
            "id": service_id,
            "identity": InstanceIdentity(service, address, node, service_id),
        }
        for name, value in values.items():
            object.__setattr__(self, name, value)

    @property
    def key(self) -> bytes:
        """The key under which the instance is registered, unless another one with its address has that key.

        Raises:
            ValueError: the name of the service is not valid in DNS.
        """
        if self.consul and is_service_name(self.service):  # Consul allows names such as go.micro.server.
            return SERVICES + f"{self.service}/{self.address}".encode()
        return prefix_of(self.service) + self.address.encode()

    def fields(self) -> dict[str, object]:
        """Return the fields of the instance's JSON. If ``since`` is not set, the current time is used."""
        since = (self.since or datetime.now(UTC)).isoformat(timespec="seconds")
        # Release 1.1 rejects `Tags` and `Meta` with text that is not printable, such as a line break.
        tags = tuple(tag for tag in self.tags if tag.isprintable())
        meta = {name: value for name, value in self.meta.items() if value.isprintable()}
        fields: dict[str, object] = {"Op": 0, "Addr": self.address, "Metadata": None, "Tags": tags, "Since": since}
        if meta:
            fields["Meta"] = meta
        if tags != self.tags:
            fields["AllTags"] = self.tags
        if meta != self.meta:
            fields["AllMeta"] = self.meta
        if self.weight != 1:
            fields["Weight"] = self.weight
        if self.consul:
            fields["Consul"] = self.consul
        return fields

    def encoded(self) -> bytes:
        """Return the value of the instance's key. If ``since`` is not set, the current time is used."""
        return json.dumps(self.fields()).encode()

    @classmethod
    def parse(cls, key: bytes, value: bytes) -> Instance:
        """The instance in a key, whose value is our JSON, that of etcd's resolver, an address, or a URL.

        Raises:
            ValueError: it is none of these. The message does not quote the value, which may hold a password.
        """
        service, slash, _ = key.removeprefix(SERVICES).decode().partition("/")
        if not (slash and is_service_name(service)):
            raise ValueError("its name is not services/NAME/INSTANCE, with a NAME in lower case")
        try:
            text = value.decode("utf-8-sig").strip()
            return cls.from_fields(service, json_fields(text)) if text.startswith("{") else cls(service, text)
        except _AddressError:
            raise ValueError("its value has no address that others can reach, such as 10.0.0.5:8080") from None
        except (*WRONG_SHAPE, UnicodeDecodeError, json.JSONDecodeError):
            raise ValueError('its value is not JSON such as {"Addr": "10.0.0.5:8080"}') from None

    @classmethod
    def from_fields(cls, service: str, fields: Mapping[str, Any]) -> Instance:
        """Build an instance from the result of :func:`json_fields`. Raises ValueError, or one of ``WRONG_SHAPE``.

        Other programs may use ``Meta``, ``Weight`` and ``Consul`` in another way. Such values are ignored.
        """
        meta, weight = {}, 1
        with suppress(ValueError):
            meta = _checked_meta(fields.get("allmeta") or fields.get("meta", {}))
        with suppress(ValueError):
            weight = _checked_weight(fields.get("weight", 1))
        since = time_of(fields.get("since"))
        consul = fields["consul"] if isinstance(fields.get("consul"), dict) else None
        tags = fields.get("alltags") or fields.get("tags") or ()
        return cls(service, fields["addr"], tags, since, meta=meta, weight=weight, consul=consul)


def node_and_id(consul: Mapping[str, Any]) -> tuple[str, str]:
    """The node and the ID in the field ``Consul`` of a value; both are empty unless both are valid."""
    node, service_id = consul.get("Node"), consul.get("ID")
    if isinstance(node, str) and isinstance(service_id, str) and node and (node + service_id).isprintable():
        return node, service_id
    return "", ""


def one_per_address(instances: Iterable[Instance]) -> list[Instance]:
    """The first of the instances of one service at each address."""
    by_address: dict[str, Instance] = {}
    for instance in instances:
        by_address.setdefault(instance.address, instance)
    return list(by_address.values())


def json_fields(text: str) -> dict[str, Any]:
    """The fields of a JSON object, with names in lower case, because Go ignores their case."""
    return {name.lower(): member for name, member in json.loads(text).items()}


def time_of(text: str | None) -> datetime | None:
    """The time in a field such as ``Since``; None if it is empty."""
    try:
        return datetime.fromisoformat(text).astimezone(UTC) if text else None
    except ValueError:
        raise ValueError("its value has a time that is not written like 2026-12-26T10:00:00Z") from None


def is_service_name(name: str) -> bool:
    """Whether readers accept this service name. Unlike :func:`prefix_of`, they allow ``.`` in it."""
    return re.fullmatch(r"[a-z0-9_.-]+", name) is not None  # Templates write the name without escaping it.


def prefix_of(service: str) -> bytes:
    """Return the prefix of a service's keys. Raises ValueError if the name is not valid in DNS."""
    if not _LABEL.fullmatch(service):
        raise ValueError(f"{service!r} cannot be a name in DNS; use up to 63 lower-case letters, digits, _ and -")
    if service == "_tcp":
        raise ValueError("_tcp is part of the names of SRV records; give the service another name")
    return SERVICES + service.encode() + b"/"


def log_malformed(key: bytes, error: ValueError) -> None:
    """Log a malformed key that is skipped."""
    _log.warn("skipping {key!r}: {error}", key=key.decode(errors="backslashreplace"), error=error)


def instances_in(
    pairs: Iterable[tuple[str | bytes, bytes]], on_malformed: OnMalformed = log_malformed
) -> list[Instance]:
    """Return the instances in pairs of keys and values, such as a mirror's ``items()``, by service and address.

    Args:
        on_malformed: called with the key and the ``ValueError`` for each value that is not an instance. The default
            logs it.
    """
    by_key = {}
    for name, value in pairs:
        key = as_bytes(name)
        try:
            by_key[key] = Instance.parse(key, value)
        except ValueError as error:
            on_malformed(key, error)
    return [by_key[key] for key in counted_keys(by_key)]


def counted_keys(by_key: Mapping[bytes, Instance]) -> list[bytes]:
    """One key for each instance, sorted by service and address.

    If several keys have the same instance, the key that is named after its address is used, or else the last key.
    """
    chosen: dict[InstanceIdentity, bytes] = {}
    for key in sorted(by_key, key=lambda key: (key.endswith(b"/" + by_key[key].address.encode()), key)):
        chosen[by_key[key].identity] = key
    return [chosen[identity] for identity in sorted(chosen)]


def _is_text(value: object) -> bool:
    return isinstance(value, str) and not _SURROGATE.search(value)


def _checked_tags(tags: Iterable[str]) -> tuple[str, ...]:
    found = (tags,) if isinstance(tags, str) else tuple(tags)
    if not all(_is_text(tag) and tag for tag in found):
        raise ValueError("a tag must be text, and not empty")
    return found


def _checked_meta(meta: object) -> dict[str, str]:
    if not isinstance(meta, Mapping) or len(meta) > MAX_META_PAIRS:
        raise ValueError(f"metadata must be a mapping of up to {MAX_META_PAIRS} names to text")
    for name, value in meta.items():
        if not (isinstance(name, str) and _META_NAME.fullmatch(name)):
            allowed = f"up to {MAX_META_NAME_LENGTH} letters, digits, _ and -"
            raise ValueError(f"{name!r} cannot be a name in metadata; use {allowed}")
        if not (_is_text(value) and len(value) <= MAX_META_VALUE_LENGTH):
            raise ValueError(f"the metadata {name} must be text of up to {MAX_META_VALUE_LENGTH} characters")
    return dict(meta)


def _checked_weight(weight: object) -> int:
    if isinstance(weight, bool) or not isinstance(weight, int) or not 1 <= weight <= MAX_WEIGHT:
        raise ValueError(f"a weight must be a whole number from 1 to {MAX_WEIGHT}")
    return weight


def _split(address: str) -> tuple[str, int | None]:
    """Split an address into host and port. A valid host has only characters that are safe in any configuration file."""
    try:
        if not address.isprintable() or " " in address:
            raise ValueError
        # This is an IPv6 address without a port.
        is_bare = address.count(":") > 1 and "[" not in address and "/" not in address
        parts = urlsplit(address if "://" in address else f"//[{address}]" if is_bare else f"//{address}")
        host, port = (parts.hostname or "").removesuffix("."), parts.port
        if port == 0 or "%" in host or (not parts.scheme and re.search("[/?#@]", address)):
            raise ValueError
        if not _HOST.fullmatch(host):
            parsed = ip_address(host)
            if parsed.is_unspecified:
                raise ValueError
            host = str(parsed)
    except ValueError:
        shown = "this" if re.search("[@=]", address) else repr(address[:80])  # Either character may mark a password.
        raise _AddressError(f"{shown} is not an address that others can reach, such as 10.0.0.5:8080") from None
    return host, port or _PORTS.get(parts.scheme)
