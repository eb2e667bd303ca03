"""A fake for the seam of :class:`~twistedkv.app.service.MemberService`: the function that adds a member's services."""

from collections.abc import Callable

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.app.platform import Platform
from twistedkv.app.repair.state import RepairTracker
from twistedkv.app.tree import OrderedMultiService
from twistedkv.config.options import Config


class SlowService(Service):
    """A service whose start ends when the test fires ``starting``."""

    def __init__(self, config: Config, on_failure: Callable[[BaseException], None]) -> None:
        self.config = config
        self.on_failure = on_failure
        self.starting: Deferred[None] = Deferred()

    def startService(self) -> Deferred[None]:
        super().startService()
        return self.starting


class FakeAssembly(list[SlowService]):
    """Adds one :class:`SlowService` in place of a member's services, and lists it. A standby always has to wait."""

    async def __call__(
        self,
        tree: OrderedMultiService,
        config: Config,
        platform: Platform,
        repair: RepairTracker,
        on_waiting: Callable[[], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self.append(SlowService(config, on_failure))
        tree.add("slow", self[-1])
        if config.standby:
            await deferLater(platform.reactor, 0)  # a real standby first asks its database
            on_waiting()
        await tree.start_children()
