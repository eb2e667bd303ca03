"""How large a value can be on a MySQL server, and how the largest values are sent to it.

``max_allowed_packet`` limits a statement, and also the result of a function. A value has two hexadecimal digits for
each byte in a statement. So a statement that is too long first puts its values together in variables of the session.
"""

import re
from collections.abc import Callable
from itertools import count
from typing import Final, NamedTuple

MAX_PACKET_BYTES: Final = 1 << 30  # No server allows more.
# A row or a WAL record is at most this much larger than its request, also with encryption.
OVERHEAD_BYTES: Final = 16 << 10
# One statement sends this much of a value. It is less than half of the smallest max_allowed_packet.
PIECE_BYTES: Final = 4 << 20

# Galera limits the *write set* of a transaction. It sends a larger transaction in fragments, but cannot divide a row.
# A write set then has the rest of a fragment, and up to two rows, each before and after its change.
_FRAGMENTS_IN_WRITE_SET: Final = 8
_ROWS_IN_WRITE_SET: Final = 5
FIT_FRAGMENTS: Final = (
    "SET SESSION wsrep_trx_fragment_unit = 'bytes',"
    f" wsrep_trx_fragment_size = @@global.wsrep_max_ws_size DIV {_FRAGMENTS_IN_WRITE_SET}"
)

_LARGE_VALUE: Final = re.compile(r"(?:_binary )?X'(?P<digits>[0-9a-f]{65536,})'")


class ServerLimits(NamedTuple):
    """The settings of a server that limit a value."""

    packet_bytes: int = MAX_PACKET_BYTES
    write_set_bytes: int | None = None  # Only a Galera cluster has this limit.

    def refusal(self, size_bytes: int) -> str:
        """Why a request of this size cannot be stored, and what to set; empty if it can."""
        row_bytes = size_bytes + OVERHEAD_BYTES
        if row_bytes > MAX_PACKET_BYTES:
            return f"MySQL stores less than 1 GiB; set --max-request-bytes to {MAX_PACKET_BYTES - OVERHEAD_BYTES}"
        reasons = []
        if row_bytes > self.packet_bytes:
            reasons.append(_too_low("max_allowed_packet", self.packet_bytes, row_bytes))
        if self.write_set_bytes is not None and _ROWS_IN_WRITE_SET * row_bytes > self.write_set_bytes:
            reasons.append(_too_low("wsrep_max_ws_size", self.write_set_bytes, _ROWS_IN_WRITE_SET * row_bytes))
        return "; ".join(reasons)


def query_of_limits(is_galera: bool) -> str:
    """The query for :class:`ServerLimits`. It shows what the next session would get."""
    return f"SELECT @@global.max_allowed_packet, {'@@global.wsrep_max_ws_size' if is_galera else 'NULL'}"


class TooLargeError(ValueError):
    """A statement cannot be sent. The message says what to set."""


def run_in_pieces(statement: str, packet_bytes: int, run: Callable[[str], int]) -> int:
    """Run a statement that is too long for one packet, and return what ``run`` returns for it.

    The variables keep their values until the next such statement, because clearing them would discard the result.

    Raises:
        TooLargeError: a value does not fit into a packet either. Nothing was sent.
    """
    values: dict[str, str] = {}
    numbers = count()

    def variable_for(found: re.Match[str]) -> str:
        name = f"@value_{next(numbers)}"
        values[name] = found["digits"]
        return name

    short = _LARGE_VALUE.sub(variable_for, statement)
    needed_bytes = max([len(short) + 2, *(len(digits) // 2 for digits in values.values())])
    if needed_bytes > packet_bytes:  # CONCAT would return NULL, with only a warning.
        raise TooLargeError(_too_low("max_allowed_packet", packet_bytes, needed_bytes + OVERHEAD_BYTES))
    step = 2 * PIECE_BYTES
    for name, digits in values.items():
        run(f"SET {name} = _binary X'{digits[:step]}'")
        for start in range(step, len(digits), step):
            run(f"SET {name} = CONCAT({name}, X'{digits[start : start + step]}')")
    return run(short)


def _too_low(setting: str, present_bytes: int, needed_bytes: int) -> str:
    needed_mib = -(-needed_bytes >> 20)  # This rounds up.
    return f"{setting} is only {present_bytes} on the database server; set it to {needed_mib << 20} or more"
