"""The catalog of services for programs without an event loop."""

from collections.abc import Callable, Sequence
from datetime import timedelta

from twisted.internet.defer import Deferred, succeed

from twistedkv.client.blocking.context import BlockingContext
from twistedkv.client.client import Client
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import Status
from twistedkv.client.loopthread import LoopThread
from twistedkv.errors import KVError


class BlockingCatalog(BlockingContext):
    """The instances of one service or of all services, kept up to date.

    It needs no ``with`` block. Without one, it starts when it is first read, and lasts as long as the process. A
    process that is forked later reads the services again.

    Args:
        connect: returns the thread and the client of this process.
        timeout_s: for the first read, if there was no ``with`` block.
    """

    def __init__(
        self, connect: Callable[[], tuple[LoopThread, Client]], name: str, timeout_s: float, allow_stale: bool = False
    ) -> None:
        self._connect = connect
        self._name = name
        self._allow_stale = allow_stale
        self._timeout_s = timeout_s
        self._catalogs: dict[LoopThread, Catalog] = {}  # Only the catalog of this process is in use.

    def __repr__(self) -> str:
        return f"<catalog of {self._name or 'all services'}>"

    def _acquire(self) -> None:
        try:
            self._begun(None)
        except BaseException:
            self.__exit__()
            raise

    def _release(self) -> Deferred[None]:
        catalog = self._catalogs.pop(LoopThread.current(), None)
        return succeed(None) if catalog is None else catalog.__aexit__()

    @property
    def is_current(self) -> bool:
        """Whether the catalog is in sync with the cluster. If not, it has the last known state, or none.

        Like any read, this starts the catalog.
        """
        try:
            return self._read(lambda catalog: catalog.is_current)
        except KVError, TimeoutError:
            return False

    def names(self) -> list[str]:
        """The services that have instances in any state."""
        return self._read(Catalog.names)

    def instances(self, service: str) -> Sequence[Instance]:
        """The passing instances of a service, sorted by address."""
        return self._read(lambda catalog: catalog.instances(service))

    def statuses(self, service: str) -> Sequence[Status]:
        """All instances of a service, sorted by address."""
        return self._read(lambda catalog: catalog.statuses(service))

    def index(self, service: str) -> int:
        """A number that grows with each change of a service; 0 if it is unknown."""
        return self._read(lambda catalog: catalog.index(service))

    @property
    def latest_index(self) -> int:
        """A number above 0 that grows with each change of any service."""
        return self._read(lambda catalog: catalog.latest_index)

    def when_changed(
        self, service: str = "", timeout_s: float | timedelta | None = None, *, index: int | None = None
    ) -> bool:
        """Wait for the next change of a service, or without a name, of any service, and return True.

        Args:
            index: an earlier result of :meth:`index`, or of :attr:`latest_index` without a name. If there has been a
                change since then, the call returns immediately.

        Raises:
            TimeoutError: nothing has changed within ``timeout_s``.
        """
        thread, catalog = self._begun(self._timeout_s)
        return thread.run(lambda: catalog.when_changed(service, index=index), timeout_s)

    def _read[T](self, read: Callable[[Catalog], T]) -> T:
        thread, catalog = self._begun(self._timeout_s)
        return thread.run(lambda: succeed(read(catalog)))

    def _begun(self, timeout_s: float | None) -> tuple[LoopThread, Catalog]:
        """Return the thread and the catalog of this process, once the catalog has read the services."""
        thread, client = self._connect()
        catalog = self._catalogs.get(thread)
        if catalog is None:  # If several threads get here, they all use the catalog that is stored first.
            catalog = self._catalogs.setdefault(thread, client.catalog(self._name, allow_stale=self._allow_stale))
        if not catalog.has_begun:
            try:
                thread.run(catalog.begin, timeout_s)
            except TimeoutError:
                if catalog.last_error is None:
                    raise
                raise catalog.last_error from None
            except KVError:  # The next read tries again.
                self._catalogs.pop(thread, None)
                raise
        return thread, catalog
