"""``memory:`` keeps all data in memory; it is lost when the member stops."""

from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.memory import MemoryBackend


@implementer(IStoragePlugin)
class MemoryPlugin:
    """Creates a :class:`~twistedkv.storage.memory.MemoryBackend`."""

    schemes = ("memory",)
    example = "memory:"

    def make(self, url: str) -> Backend:
        """Return a new, empty backend."""
        if url.partition(":")[2].strip("/"):
            raise ValueError("nothing may follow the colon")
        return MemoryBackend()

    def keeps_data(self) -> bool:
        """See :class:`~twistedkv.storage.urls.URLRules`."""
        return False


memory = MemoryPlugin()
