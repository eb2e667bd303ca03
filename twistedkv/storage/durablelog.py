"""Compatibility aliases: the names that release 0.1.1 gave to plugins whose database stores the WAL."""

from twistedkv.storage.wal.base import DiskFullError, WALFailedError
from twistedkv.storage.wal.base import DurableWAL as DurableLog
from twistedkv.storage.wal.base import WALLocation as LogLocation
from twistedkv.storage.wal.base import WALUnavailableError as LogUnavailableError
from twistedkv.storage.wal.format import RecordType, WALError
from twistedkv.storage.wal.format import RecoveredLog as Recovered

__all__ = [
    "DiskFullError",
    "DurableLog",
    "LogLocation",
    "LogUnavailableError",
    "RecordType",
    "Recovered",
    "WALError",
    "WALFailedError",
]
