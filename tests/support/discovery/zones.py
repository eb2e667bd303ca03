"""DNS zones in memory, for tests of discovery."""

from typing import Any

from twisted.names import dns
from twisted.names.authority import FileAuthority
from twisted.names.common import ResolverBase


class Zone(FileAuthority):
    """A zone with the given records."""

    def __init__(self, records: dict[bytes, list[Any]]) -> None:
        ResolverBase.__init__(self)
        self.soa = (b"example.com", dns.Record_SOA())
        self.records = records


def srv(target: str, port: int = 2380, priority: int = 0) -> dns.Record_SRV:
    return dns.Record_SRV(priority, 10, port, target)
