"""The instances of services, as keys below ``services/NAME/``.

The value is the JSON of etcd's gRPC name resolver (``client/v3/naming/endpoints``), with two more fields. They are not
in its ``Metadata``, because gRPC for Go compares that with ``==``, which panics for a JSON object.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import urlsplit

from twisted.logger import Logger

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel

SERVICES: Final = b"services/"

_LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")  # RFC 1123 §2.1
_HOST: Final = re.compile(r"(?=.{1,253}\Z)(?![0-9.]+\Z)([a-z0-9_][a-z0-9_-]{0,62})(\.[a-z0-9_][a-z0-9_-]{0,62})*")
_PORTS: Final = {"http": 80, "https": 443}

_log = Logger()

OnMalformed = Callable[[bytes, ValueError], None]


@dataclass(frozen=True, slots=True)
class Instance:
    """One instance of a service: ``Instance("web", "10.0.0.5:8080", tags=["v2"])``.

    Attributes:
        address: ``host:port``. The argument may also be a URL, or lack the port.
        port: None if the address has none.
        since: when it was registered; None if its key does not say.

    Raises:
        ValueError: the address or a tag is invalid.
    """

    service: str
    address: str
    tags: Iterable[str] = ()  # becomes a tuple
    since: datetime | None = field(default=None, compare=False)
    host: str = field(init=False, repr=False)
    port: int | None = field(init=False, repr=False)

    def __post_init__(self) -> None:
        host, port = _split(self.address)
        tags = (self.tags,) if isinstance(self.tags, str) else tuple(self.tags)
        if not all(isinstance(tag, str) and tag and tag.isprintable() and "," not in tag for tag in tags):
            raise ValueError("a tag must be printable text without commas")
        address = (f"[{host}]" if ":" in host else host) + ("" if port is None else f":{port}")
        for name, value in (("host", host), ("port", port), ("tags", tags), ("address", address)):
            object.__setattr__(self, name, value)

    @property
    def key(self) -> bytes:
        """Where it is registered.

        Raises:
            ValueError: DNS cannot have the name of the service.
        """
        return prefix_of(self.service) + self.address.encode()

    def encoded(self) -> bytes:
        """The value of its key; its age begins now, unless it has one."""
        since = (self.since or datetime.now(UTC)).isoformat(timespec="seconds")
        return json.dumps({"Op": 0, "Addr": self.address, "Metadata": None, "Tags": self.tags, "Since": since}).encode()

    @classmethod
    def parse(cls, key: bytes, value: bytes) -> Instance:
        """The instance in a key, whose value is our JSON, that of etcd's resolver, an address, or a URL.

        Raises:
            ValueError: it is none of these.
        """
        service, slash, _ = key.removeprefix(SERVICES).decode().partition("/")
        if not (slash and re.fullmatch(r"[a-z0-9_.-]+", service)):  # templates write the name as it is
            raise ValueError("its name is not services/NAME/INSTANCE, with a NAME in lower case")
        text = value.decode("utf-8-sig").strip()
        if not text.startswith("{"):
            return cls(service, text)
        try:
            fields: dict[str, Any] = {name.lower(): each for name, each in json.loads(text).items()}  # as Go does
            since = datetime.fromisoformat(fields["since"]).astimezone(UTC) if fields.get("since") else None
            return cls(service, fields["addr"], fields.get("tags") or (), since)
        except (KeyError, TypeError, AttributeError, OverflowError, RecursionError, json.JSONDecodeError):
            raise ValueError('its value is not JSON such as {"Addr": "10.0.0.5:8080"}') from None


def prefix_of(service: str) -> bytes:
    """The prefix of a service's keys. Raises ValueError if DNS cannot have the name."""
    if not _LABEL.fullmatch(service):
        raise ValueError(f"{service!r} cannot be a name in DNS; use up to 63 lower-case letters, digits and dashes")
    return SERVICES + service.encode() + b"/"


def log_malformed(key: bytes, error: ValueError) -> None:
    """Name a key that is skipped."""
    _log.warn("skipping {key!r}: {error}", key=key.decode(errors="backslashreplace"), error=error)


def instances_in(pairs: Iterable[tuple[bytes, bytes]], on_malformed: OnMalformed = log_malformed) -> list[Instance]:
    """The instances in keys and their values, such as the ``items()`` of a mirror, sorted by service and address."""
    found = {}
    for key, value in pairs:
        try:
            each = Instance.parse(key, value)
            found[each.service, each.address] = each  # an address counts once, however many keys have it
        except ValueError as error:
            on_malformed(key, error)
    return [found[each] for each in sorted(found)]


async def read_instances(channel: Channel, service: str = "", tag: str = "") -> list[Instance]:
    """The instances of a service, or of all services, that have a tag if one is given."""
    reader = RangeReader(channel, SERVICES + (service.encode() + b"/" if service else b""))
    found = instances_in([(pair.key, pair.value) async for page in reader.pages() for pair in page])
    return [each for each in found if not tag or tag in each.tags]


def _split(address: str) -> tuple[str, int | None]:
    """The host and the port. A host has only characters that are harmless in any configuration file."""
    try:
        if not address.isprintable() or " " in address:
            raise ValueError
        is_bare = address.count(":") > 1 and "[" not in address and "/" not in address  # IPv6 without a port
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
        raise ValueError(f"{address[:80]!r} is not an address that others can reach, such as 10.0.0.5:8080") from None
    return host, port or _PORTS.get(parts.scheme)
