"""What is wrong with a machine at the moment."""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

QUICK_S = 0.0002  # The usual duration of a sync, a transaction, or a request to the bucket.


@dataclass
class Device:
    """A disk, a database or a bucket, as one machine sees it."""

    delay_s: float = QUICK_S
    hangs: bool = False  # calls neither end nor fail
    refuses_writes: bool = False  # for the log: its disk is full
    fails_reads: bool = False
    garbles_reads: bool = False  # returns wrong bytes, although no stored byte has changed


@dataclass
class Condition:
    """The devices and the clock of a machine. By default, all is well."""

    log: Device = field(default_factory=Device)
    database: Device = field(default_factory=Device)
    bucket: Device = field(default_factory=Device)
    clock_offset_s: float = 0.0  # by how much the time of day is wrong
    network_delay_s: Callable[[Random], float] = lambda _: 0.0  # added to each message to or from another member
    cpu_share: float = 0.0  # of one CPU, which the member uses

    def device_of(self, thread: str) -> Device:
        """The device that the member's thread of this name waits for."""
        devices = {
            "wal": self.log,
            "database": self.database,
            "backup": self.bucket,
            "shipping": self.bucket,
            "trust": self.bucket,
            "rehearsals": self.bucket,
        }
        return devices.get(thread) or Device()
