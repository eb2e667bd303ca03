"""A ``MultiService`` whose children depend on each other, so that they start and stop one after the other."""

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, DeferredLock, maybeDeferred
from twisted.logger import Logger

_log = Logger()


class OrderedMultiService(MultiService):
    """Starts its children in order and stops them in reverse order, and waits for each child.

    Twisted's ``MultiService`` ignores what ``startService`` returns, and stops all children at the same time.

    A child whose start has failed or was cancelled is stopped, too, so that it can close what it has opened. Stopped
    children are removed: most are created from what earlier children have opened, so the next start needs new ones.
    """

    def __init__(self) -> None:
        super().__init__()
        self._stopping = DeferredLock()

    def add(self, name: str, child: Service) -> None:
        """Add a child without starting it. ``setServiceParent`` would start it at once, and not wait for it."""
        child.setName(name)
        child.parent = self
        self.services.append(child)
        self.namedServices[name] = child

    def startService(self) -> Deferred[None] | None:
        """Start the children. The Deferred fires when all have started, or fails with the first error."""
        Service.startService(self)
        return Deferred.fromCoroutine(self.start_children())

    async def start_children(self) -> None:
        """Start the children that are not running yet."""
        for child in list(self):
            if not child.running:
                await maybeDeferred(child.startService)

    def stopService(self) -> Deferred[None]:
        """Stop and remove the children. The Deferred fires when all have stopped."""
        Service.stopService(self)
        return self.stop_children()

    def stop_children(self, after: Service | None = None) -> Deferred[None]:
        """Stop and remove all children, or those that were added after the child ``after``.

        If a child fails to stop, the others are still stopped, and the Deferred then fails with the first error.
        Cancelling the Deferred does not interrupt the stop, because that would leave files and threads open.
        """
        stopped: Deferred[None] = Deferred()
        self._stopping.run(self._stop_children, after).chainDeferred(stopped)
        return stopped

    async def _stop_children(self, after: Service | None) -> None:
        first_error: Exception | None = None
        while self.services and self.services[-1] is not after:
            child = self.services.pop()
            self.namedServices.pop(child.name, None)
            child.parent = None
            try:
                if child.running:
                    await maybeDeferred(child.stopService)
            except Exception as error:
                _log.failure("error while stopping the service {name}", name=child.name)
                first_error = first_error or error
        if first_error is not None:
            raise first_error
