"""Reads from the kernel how many packets a TCP connection has sent and lost."""

import socket
import struct
import sys
from contextlib import suppress
from typing import Final

# The fields tcpi_total_retrans, tcpi_data_segs_out and tcpi_dsack_dups of struct tcp_info, since Linux 4.19.
_TCP_INFO: Final = struct.Struct("=100xI52xI56xI")


class PacketCounter:
    """Counts the data packets that one of Twisted's transports sends."""

    def __init__(self, transport: object) -> None:
        self._socket = getattr(transport, "socket", None)
        self._totals = (0, 0, 0)

    def take(self) -> tuple[int, int]:
        """The numbers of packets sent and lost since the last call; zeros if the system does not report them.

        A retransmission counts as a loss until the peer reports it as a duplicate, so the second may be negative.
        """
        before = self._totals
        if sys.platform == "linux" and isinstance(self._socket, socket.socket):
            with suppress(OSError, struct.error):
                report = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
                self._totals = _TCP_INFO.unpack(report)
        retransmitted, sent, duplicates = ((new - old) % 2**32 for new, old in zip(self._totals, before, strict=True))
        return sent, retransmitted - duplicates
