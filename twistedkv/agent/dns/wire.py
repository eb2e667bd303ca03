"""Encodes DNS responses, and decides what is left out of one that does not fit.

twisted.names is not used for this: it encodes each record again for each response, cuts a long response in the middle
of a record, and compresses names wrongly beyond 16 KiB.
"""

import struct
from bisect import bisect
from collections.abc import Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address
from random import randrange
from typing import Final

from twisted.names import dns

TTL_S: Final = 1

HEADER: Final = struct.Struct("!6H")  # RFC 1035 §4.1.1
AUTHORITATIVE: Final = 0x400
# This pointer refers to the question, so an answer has the letter case in which the name was asked.
ASKED_NAME: Final = b"\xc0\x0c"

_RESPONSE, _TRUNCATED, _ECHOED = 0x8000, 0x200, 0x7900  # The opcode and RD are echoed.
# The fields between the name and the data of a record: type, class, TTL and length.
_FIELDS: Final = struct.Struct("!HHIH")
_SRV: Final = struct.Struct("!3H")  # The fields before the target of an SRV record: priority, weight and port.
_POINTER_BYTES: Final = 2
_POINTER_REACH: Final = 0x4000  # RFC 1035 §4.1.4
_DATA_AT: Final = _POINTER_BYTES + _FIELDS.size  # The offset of the data in a record whose name is a pointer.
_TARGET_AT: Final = _DATA_AT + _SRV.size

Address = IPv4Address | IPv6Address


@dataclass(frozen=True, slots=True)
class DNSQuery:
    """The parts of a DNS query that its response depends on.

    Attributes:
        message: the query as it was sent.
        question: its encoded question; empty if that is malformed.
        options: the OPT record for the response; empty without EDNS.
        takes_partial_addresses: whether the addresses that fit are sent as if they were all.
    """

    message: bytes
    question: bytes
    options: bytes
    limit_bytes: int
    over_tcp: bool
    takes_partial_addresses: bool


@dataclass(frozen=True, slots=True)
class SRVTarget:
    """An SRV record.

    Attributes:
        name: the encoded name of the host.
        record: the whole record, with that name in full.
        addresses: the additional records for that name, without the name. They are repeated for each port of a host,
            because HAProxy uses an additional record for one server only.
    """

    name: bytes
    record: bytes
    addresses: Sequence[bytes]

    @classmethod
    def of(cls, host: bytes, port: int, weight: int, addresses: Sequence[Address]) -> SRVTarget:
        """Encode the records of one instance."""
        name = encoded_name(host)
        record = ASKED_NAME + nameless(dns.SRV, _SRV.pack(1, weight, port) + name)
        return cls(name, record, [address_record(address) for address in addresses])


@dataclass(slots=True)
class DNSAnswer:
    """A response without its question. It has records or targets; the last ones are left out if they do not fit.

    Attributes:
        alias: a CNAME record, which comes first.
        records: the encoded records. They do not point to each other, so they can be in any order.
        weight_sums: for each record, the sum of the weights up to and including its own.
        authority: the SOA record of a negative answer.
    """

    flags: int
    alias: bytes = b""
    records: Sequence[bytes] = ()
    weight_sums: Sequence[int] = ()
    targets: Sequence[SRVTarget] = ()
    authority: bytes = b""


@dataclass(slots=True)
class _Sections:
    answers: list[bytes] = field(default_factory=list)
    additional: list[bytes] = field(default_factory=list)
    is_truncated: bool = False


def encoded_name(name: bytes) -> bytes:
    """Encode a name, given without a final dot, as uncompressed labels."""
    return b"".join([bytes([len(label)]) + label for label in name.split(b".") if label]) + b"\0"


def pointer(offset: int) -> bytes:
    """A compression pointer to the name at this offset of the message."""
    return (0xC000 | offset).to_bytes(_POINTER_BYTES)


def nameless(kind: int, data: bytes, ttl_s: int = TTL_S) -> bytes:
    """A record without its name."""
    return _FIELDS.pack(kind, dns.IN, ttl_s, len(data)) + data


def address_type(address: Address) -> int:
    """The record type for an address: A or AAAA."""
    return int(dns.A if address.version == 4 else dns.AAAA)


def address_record(address: Address) -> bytes:
    """An A or AAAA record without its name."""
    return nameless(address_type(address), address.packed)


def alias_record(host: bytes) -> bytes:
    """A CNAME for the asked name. It must not be cached, or a resolver would follow it for SRV queries, too."""
    return ASKED_NAME + nameless(dns.CNAME, encoded_name(host), ttl_s=0)


def alias_pointer(asked_name: bytes) -> bytes:
    """A compression pointer to the name to which :attr:`DNSAnswer.alias` leads."""
    return pointer(HEADER.size + len(encoded_name(asked_name)) + struct.calcsize("!HH") + _DATA_AT)


def response(query: DNSQuery, answer: DNSAnswer) -> bytes:
    """Encode a response. If it is too long, additional addresses are left out, and then answers (RFC 2181 §9)."""
    start = HEADER.size + len(query.question)
    room = query.limit_bytes - start - len(query.options) - len(answer.authority)
    if answer.targets:
        sections = _with_targets(answer.targets, start, room, query.over_tcp)
    else:
        sections = _with_records(answer, room)
        if query.takes_partial_addresses and sections.answers:
            sections.is_truncated = False
    number, flags = struct.unpack_from("!HH", query.message)
    flags = flags & _ECHOED | _RESPONSE | answer.flags
    # TCP responses are never marked as truncated, because the client has no better way to ask.
    if sections.is_truncated and not query.over_tcp:
        flags |= _TRUNCATED
    counts = (len(sections.answers), bool(answer.authority), len(sections.additional) + bool(query.options))
    header = HEADER.pack(number, flags, bool(query.question), *counts)
    return b"".join([header, query.question, *sections.answers, answer.authority, *sections.additional, query.options])


def _fitting(records: Sequence[bytes], room: int) -> int:
    """How many of the first records fit."""
    for count, record in enumerate(records):
        room -= len(record)
        if room < 0:
            return count
    return len(records)


def _with_records(answer: DNSAnswer, room: int) -> _Sections:
    """Build the sections for an answer without SRV targets.

    Most clients use only the first address, so that one is chosen at random, by weight.
    """
    if len(answer.alias) > room:
        return _Sections(is_truncated=True)
    records = answer.records
    count = _fitting(records, room - len(answer.alias))
    first = bisect(answer.weight_sums, randrange(answer.weight_sums[count - 1])) if count > 1 else 0
    answers = [answer.alias] if answer.alias else []
    answers += records[first:count]
    answers += records[:first]
    return _Sections(answers, is_truncated=count < len(records))


def _with_targets(targets: Sequence[SRVTarget], start: int, room: int, over_tcp: bool) -> _Sections:
    """Build the sections for an answer with SRV targets.

    Targets are compressed only in a response that is marked as truncated, even if all of them then fit.

    RFC 2782 forbids their compression, and many releases of Go refuse such a response. But those clients ask again by
    TCP. HAProxy does not: it uses what the truncated response has, and accepts compression.
    """
    records_bytes = sum([len(target.record) for target in targets])
    if records_bytes <= min(room, _POINTER_REACH - start):
        return _with_all_targets(targets, start, room - records_bytes)
    sections = _Sections(is_truncated=records_bytes > room)
    compress = sections.is_truncated and not over_tcp
    names = _Names()
    position, end = start, start + room
    for target in targets:
        record = target.record
        if compress:
            record = ASKED_NAME + nameless(dns.SRV, record[_DATA_AT:_TARGET_AT] + names.shortest(target.name))
        if position + len(record) > end:
            break
        names.add(target.name, position + _TARGET_AT)
        sections.answers.append(record)
        position += len(record)
    for target in targets[: len(sections.answers)]:
        name = names.shortest(target.name)
        records = [name + address for address in target.addresses]
        position += sum(map(len, records))
        if position > end:
            break
        sections.additional += records
    return sections


def _with_all_targets(targets: Sequence[SRVTarget], start: int, additional_room: int) -> _Sections:
    """Build the sections for the usual case, in which all SRV records fit.

    The list begins with a random record, but the same records get their additional addresses each time.
    """
    first = randrange(len(targets))
    records = [target.record for target in targets]
    sections = _Sections(records[first:] + records[:first])
    position = start + sum(map(len, records[first:]))
    for number, target in enumerate(targets):
        if number == first:
            position = start
        name = pointer(position + _TARGET_AT)
        additional_room -= sum(map(len, target.addresses)) + len(name) * len(target.addresses)
        if additional_room < 0:
            break
        for address in target.addresses:
            sections.additional.append(name + address)
        position += len(target.record)
    return sections


class _Names:
    """The offsets of names in a message, for compression. Each name is also recorded without its first label."""

    def __init__(self) -> None:
        self._offsets: dict[bytes, int] = {}

    def add(self, name: bytes, offset: int) -> None:
        """Record that the name is at this offset, in full or as :meth:`shortest` gave it."""
        parent_at = name[0] + 1
        if offset + parent_at < _POINTER_REACH and name not in self._offsets:
            self._offsets[name] = offset
            self._offsets.setdefault(name[parent_at:], offset + parent_at)

    def shortest(self, name: bytes) -> bytes:
        if name in self._offsets:
            return pointer(self._offsets[name])
        parent_at = name[0] + 1
        parent = name[parent_at:]
        if parent in self._offsets and len(parent) > _POINTER_BYTES:
            return name[:parent_at] + pointer(self._offsets[parent])
        return name
