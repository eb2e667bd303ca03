"""Makes room for new keys under a memory limit."""

from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.config.memory import mib_text
from twistedkv.config.options import Config
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.storage.mvcc.store import Store

CHECK_S: Final = 1.0
_WARNING_SHARE: Final = 0.75  # The first warning comes when the keys take this share of their room.
_WARNING_GROWTH: Final = 1.1  # The next one comes when they have grown by this factor.

_log = Logger()


class KeyMemoryCheck(PeriodicTask):
    """Resizes a value cache of the default size as keys come and go, and warns before the keys fill the memory.

    The warning has to come early, because the kernel kills a process at the limit of its cgroup without an error.
    """

    def __init__(self, config: Config, store: Store, clock: IReactorTime) -> None:
        super().__init__(clock, CHECK_S)
        self._config = config
        self._store = store
        self._warning_bytes = config.memory.room_bytes * _WARNING_SHARE

    def check(self) -> None:
        """Set the limit of the cache. The following writes evict what exceeds it."""
        index = self._store.index
        key_bytes = index.key_memory_bytes
        index.limit_bytes = self._config.cache_bytes_beside(key_bytes)
        if key_bytes > self._warning_bytes:
            self._warning_bytes = key_bytes * _WARNING_GROWTH
            _log.warn(
                "the keys will soon not fit in memory: {keys} keys need {size} without their values, and {limit} "
                "leaves them about {room} under load; raise the limit, or delete keys",
                keys=len(index),
                size=mib_text(key_bytes),
                limit=str(self._config.memory),
                room=mib_text(self._config.memory.room_bytes),
            )
