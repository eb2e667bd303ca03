"""The keys in which agents store what Consul knows about a key ``KEY`` besides its value.

``consul/key-attributes/KEY``
    Its :class:`KeyAttributes`, unless they all have their defaults.
``consul/key-locks/KEY``
    The ID of the session that holds it, with that session's lease. During a lock delay, the value is empty, and the
    lease ends with the delay. ``tkv revert`` and ``tkv import`` skip keys with a lease, so they cannot move a lock.
``consul/sessions/ID``
    A session, with its lease.
"""

from contextlib import suppress
from typing import Final, NamedTuple

import orjson

from twistedkv.pb.kv_pb2 import KeyValue

ATTRIBUTES: Final = b"consul/key-attributes/"
LOCKS: Final = b"consul/key-locks/"
SESSIONS: Final = b"consul/sessions/"
MAX_FLAGS: Final = (1 << 64) - 1

_FIELDS: Final = ("Flags", "LockIndex", "Behavior", "LockDelay")


class KeyAttributes(NamedTuple):
    """The part of a key's state that outlasts a session.

    Attributes:
        behavior, lock_delay_ns: those of the session that has acquired the key. They are cleared when the key is
            released, so a ``behavior`` without a lock shows that the session has ended and the release is due.
    """

    flags: int = 0
    lock_index: int = 0
    behavior: str = ""
    lock_delay_ns: int = 0

    @classmethod
    def parse(cls, value: bytes) -> KeyAttributes:
        """Read a stored value. A malformed one has the defaults."""
        with suppress(ValueError, AttributeError):
            fields = orjson.loads(value)
            attributes = cls(*map(fields.get, _FIELDS, cls()))
            if list(map(type, attributes)) == list(map(type, cls())):
                return attributes
        return cls()

    @classmethod
    def of(cls, pair: KeyValue | None) -> KeyAttributes:
        return cls() if pair is None else cls.parse(pair.value)

    def encoded(self) -> bytes:
        return orjson.dumps({name: value for name, value in zip(_FIELDS, self, strict=True) if value})


def with_current_lock(wanted: KeyValue | None, current: KeyValue | None) -> KeyValue | None:
    """The attributes to store in place of ``wanted``, so that a plan neither forgets a lock nor invents one."""
    new, old = KeyAttributes.of(wanted), KeyAttributes.of(current)
    if not (new.behavior or old.behavior):
        return wanted
    merged = old._replace(flags=new.flags) if old.behavior else KeyAttributes(new.flags, new.lock_index)
    return KeyValue(value=merged.encoded())
